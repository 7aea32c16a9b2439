"""`python -m bench [row...]`: both brokers in one run, in interleaved rounds.

Exits with 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from confluent_kafka import KafkaException

from bench import jit, report
from bench.capture import capture_rows
from bench.cluster import cluster_rows, started_clusters, started_kafka_controlled
from bench.connect import connect_rows
from bench.eventstore import eventstore_rows
from bench.failover import Failover, failover_rows, kafka_controlled_rows
from bench.figures import Rounds, table, write_results
from bench.many_topics import many_topics_rows
from bench.memory import Filler
from bench.platform_start import PlatformStart
from bench.projections import projection_rows
from bench.rows import Row, Scale, all_rows
from bench.side_by_side import side_by_side_rows
from bench.sides import ClientFailed, Side
from bench.sql_scan import SqlScan
from bench.stream_index import stream_index_rows
from bench.stream_peers import PeerRow, stream_peer_rows
from bench.streams import streams_rows
from bench.syslog import syslog_rows
from bench.tenant_flood import TenantFlood
from bench.tenants import tenant_rows
from bench.transactional import transactional_rows
from bench.transfers import transfer_rows
from bench.transforms import transform_rows
from bench.verify import verify_rows
from tests.support import peer
from tests.support.brokers.process import StartFailed

# These abort one row, not the run: the other figures are kept. AssertionError means that a wait timed out.
FAILURES = (ClientFailed, StartFailed, KafkaException, AssertionError)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    of_one_broker = [
        *all_rows(),
        *many_topics_rows(),
        *transactional_rows(),
        *side_by_side_rows(),
        *eventstore_rows(),
        *transfer_rows(),
        *projection_rows(),
        *stream_index_rows(),
        *streams_rows(),
        *stream_peer_rows(),
        SqlScan(),
        *connect_rows(),
        *transform_rows(),
        *syslog_rows(),
        *capture_rows(),
        *verify_rows(),
        *tenant_rows(),
        TenantFlood(),
        PlatformStart(),
    ]
    by_start = {
        started: wanted(of_one_broker, options.rows),
        started_clusters: wanted([*cluster_rows(), *failover_rows()], options.rows),
        started_kafka_controlled: wanted(kafka_controlled_rows(), options.rows),
    }
    if options.list:
        print("\n".join(row.name for rows in by_start.values() for row in rows))
        return 0
    names = options.sides.split(",")
    if "peer" in names and (lacking := peer.missing()) is not None:
        print(f"bench: the peer cannot run here: {lacking}", file=sys.stderr)
        return 2
    scale = Scale.quick() if options.quick else Scale()
    scale = replace(scale, **{key: getattr(options, key) for key in ("rounds", "seconds") if getattr(options, key)})
    directory = Path(tempfile.mkdtemp(prefix="moldau-bench-", dir=options.directory))
    measured: list[Rounds] = []
    failed: list[str] = []
    try:
        filler = None if options.quick else Filler(directory)
        for start, rows in by_start.items():
            more, more_failed = run(rows, start, names, scale, directory, filler)
            measured, failed = measured + more, failed + more_failed
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    print(table(measured))
    print("\nmode: what acks=all means. page-cache: written; synced: on disk (the peer then has flush.messages=1).")
    print("cores: CPU of the broker process over time, moldau / peer. spread: widest range of rounds over its median.")
    if options.output:
        write_results(options.output, measured)
    if options.save:
        report.save([row.as_result() for row in measured])
    missed = [row.figure.name for row in measured if row.met is False]
    if missed:
        print(f"MISSED: {'; '.join(missed)}")
    if failed:
        print(f"NOT MEASURED: {'; '.join(failed)}")
    return 1 if missed or failed else 0


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("rows", nargs="*", help="rows to run, by parts of their names (default: all)")
    parser.add_argument("--list", action="store_true", help="list the rows and exit")
    parser.add_argument("--quick", action="store_true", help="short rounds: to try the harness, not to compare")
    parser.add_argument("--rounds", type=int, help="interleaved rounds per row")
    parser.add_argument("--seconds", type=float, help="length of a round of small requests")
    parser.add_argument("--sides", default="moldau,peer", help="moldau,peer or one of them")
    parser.add_argument("--directory", help="where the brokers' data goes (default: the temporary folder)")
    parser.add_argument("--output", type=Path, help="write the results of this run to a JSON file")
    parser.add_argument("--save", action="store_true", help="update bench/results.json and the figures in the docs")
    options = parser.parse_args(arguments)
    if options.save and (options.quick or set(options.sides.split(",")) != {"moldau", "peer"}):
        parser.error("--save needs full rounds on both sides: leave out --quick and --sides")
    return options


def wanted(rows: Sequence[Row], words: Sequence[str]) -> list[Row]:
    """The rows whose names contain one of the words; all rows if there are no words."""
    return [row for row in rows if not words or any(word in row.name for word in words)]


def run(
    rows: Sequence[Row],
    start: Callable[[Sequence[str], Path], list[Side]],
    names: Sequence[str],
    scale: Scale,
    directory: Path,
    filler: Filler | None,
) -> tuple[list[Rounds], list[str]]:
    """Run the rows in order. Most use the brokers from `start`, which stay up until the end.

    Returns the figures, and the rows that failed.
    """
    measured: list[Rounds] = []
    failed: list[str] = []
    shared: list[Side] = []
    try:
        for row in rows:
            if row.own_brokers:
                sides = [Side(name, directory / row.name) for name in names]
            else:
                shared = shared or start(names, directory / start.__name__)
                sides = shared
            try:
                measured += run_row(row, sides, scale, filler)
            except FAILURES as error:
                say(f"{row.name}: {error}")
                failed.append(row.name)
            finally:
                if isinstance(row, PeerRow):
                    row.close()
    finally:
        for side in shared:
            side.close()
    return measured, failed


def started(names: Sequence[str], directory: Path) -> list[Side]:
    sides = [Side(name, directory, secured=True) for name in names]
    for side in sides:
        side.broker.start()
    return sides


def run_row(row: Row, sides: Sequence[Side], scale: Scale, filler: Filler | None) -> list[Rounds]:
    """Warm up every side on this row, then A B A B ..."""
    rounds = {figure: Rounds(figure, row=row.name) for figure in row.figures}
    for side in sides:
        say(f"{row.name}: warming up {side.name}")
        row.warm_up(side, scale)
        # Failover time consists of timeouts, and each round restarts a JVM.
        if not isinstance(row, Failover) and (cores := warm_up_jvms(row, side, scale)) is not None:
            for each in rounds.values():
                each.jit_cores = cores
    for number in range(scale.rounds):
        for side in sides:
            # Other rows write too little to need it, and filling disturbs the round that follows.
            if filler is not None and any(figure.unit == "MB/s" for figure in row.figures):
                filler.fill()
            got = row.measure(side, scale, number)
            for figure, value in got.values.items():
                getattr(rounds[figure], side.name).append(value)
                getattr(rounds[figure], f"{side.name}_cores").append(got.usage.cores)
            figures = ", ".join(f"{value:,.4g} {figure.unit}" for figure, value in got.values.items())
            say(f"{row.name}: round {number + 1}/{scale.rounds} {side.name}: {figures}")
    return list(rounds.values())


def warm_up_jvms(row: Row, side: Side, scale: Scale) -> float | None:
    """Run unmeasured rounds until the side's JVMs are warm. Returns the cores that their compilers still used."""
    pids = side.jvm_pids()
    if not pids or not scale.warm_jvm:
        return None
    # Rounds name their topics by their number, so these numbers follow those of the measured rounds.
    cores = jit.warm_up(pids, lambda number: row.measure(side, scale, scale.rounds + number))
    say(f"{row.name}: the compilers of {side.name} use {cores:.3f} cores")
    return cores


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
