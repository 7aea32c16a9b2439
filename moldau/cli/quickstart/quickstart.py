"""`moldau quickstart`: wires up a broker, a file source for this machine's log files, and a group that counts lines."""

from __future__ import annotations

import shlex
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.data_dir import data_dir_option, default_data_dir
from moldau.cli.common.errors import Exit
from moldau.cli.common.invocation import activation_command, command_prefix
from moldau.cli.common.options import output_option
from moldau.cli.common.output import emit_object, message, shorten_path, table
from moldau.cli.common.signals import deferred_interrupts, interrupted_by_signals
from moldau.connect.parsing.severity import SEVERITIES

if TYPE_CHECKING:
    from moldau.cli.quickstart.broker_process import QuickstartBroker
    from moldau.cli.quickstart.live_view import LiveViewState
    from moldau.cli.quickstart.pipeline import LogPipeline

_SHORTEST_SOURCE = 12
DEFAULT_FOLDER = "/var/log"
TOPIC = "logs"

_WAIT_S = 0.05
_WAITS_PER_VIEW = 5


@dataclass(slots=True)
class QuickstartRun:
    """The parts of one quickstart run."""

    address: str
    data_dir: Path
    pipeline: LogPipeline
    broker: QuickstartBroker | None
    began_s: float
    activation: str = ""

    def serve(self) -> None:
        """Wait a moment, then raise what has failed."""
        time.sleep(_WAIT_S)
        if self.broker is not None:
            self.broker.check()
        self.pipeline.serve()


@click.command()
@click.argument("paths", metavar="[PATH...]", nargs=-1, type=click.Path(exists=True))
@data_dir_option
@click.option("--once", is_flag=True, help="Process the existing lines, print a summary and exit.")
@click.option("-b", "--bootstrap", metavar="HOST:PORT", help="Use this cluster instead of starting a broker.")
@click.option("--topic", default=TOPIC, show_default=True, help="The topic for the log lines.")
@output_option
def quickstart(
    paths: tuple[str, ...], data_dir: str | None, once: bool, bootstrap: str | None, topic: str, output: str
) -> int:
    """Run a demo: start a broker, stream log files into a topic, and count their lines live.

    PATH is a file or directory. The default is the readable text files in /var/log and the broker's own log. Each
    record has its file as key, which keeps the lines in order. The next run resumes where this one stopped, even after
    a kill. A consumer group of two counts the lines by source, severity and minute.

    Without a terminal it behaves as with --once. Exits with 6 if the numbers of lines read and counted differ.

    \b
    Examples:
      moldau quickstart
      moldau quickstart --once --output json /var/log/dpkg.log
    """
    place = Path(data_dir or default_data_dir()).absolute()
    live = sys.stdout.isatty() and not once and output == "table"
    with interrupted_by_signals(), _broker(place, bootstrap) as (broker, address):
        run: QuickstartRun | None = None
        try:
            with deferred_interrupts():  # an interrupt in a librdkafka callback would be lost
                run = _start_run(paths, place, topic, broker, address, once=not live)
            if live:
                _watch(run)
            else:
                with deferred_interrupts() as let_through:
                    while run.pipeline.is_reading:
                        run.serve()
                        let_through()
            drained = run.pipeline.drain()
        finally:
            if run is not None:
                run.pipeline.close()
        summary = summarize(run)
        emit_object(output, summary, lambda: _summary_lines(summary, _width()))
        _print_next_steps(run, once=not live)
    return Exit.OK if drained and summary["lines_read"] == summary["lines_counted"] else Exit.CHECK_FAILED


def summarize(run: QuickstartRun) -> dict[str, Any]:
    """This run in numbers, as `--output json` shows it."""
    counts, read = run.pipeline.counts, run.pipeline.read
    return {
        "topic": run.pipeline.topic,
        "bootstrap": run.address,
        "data_dir": str(run.data_dir),
        "lines_read": sum(read.values()),
        "lines_counted": counts.counted,
        "caught_up": counts.caught_up,
        "repeated": counts.repeated,
        "seconds": round(time.monotonic() - run.began_s, 3),
        "sources": {
            source: {
                "read": read.get(source, 0),
                "counted": sum(counts.run.get(source, {}).values()),
                "severities": counts.run.get(source, {}),
            }
            for source in sorted(set(read) | set(counts.run))
        },
        "left_out": dict(sorted(run.pipeline.left_out.items())),
    }


def _start_run(
    paths: Sequence[str], data_dir: Path, topic: str, broker: QuickstartBroker | None, address: str, *, once: bool
) -> QuickstartRun:
    from moldau.cli.quickstart.broker_process import LOG_NAME, make_data_dir
    from moldau.cli.quickstart.pipeline import LogPipeline
    from moldau.client.config import Connection

    began_s = time.monotonic()
    make_data_dir(data_dir)
    files = [str(Path(path).absolute()) for path in paths]
    if not paths:
        files = [DEFAULT_FOLDER, *([str(data_dir / LOG_NAME)] if broker is not None else [])]
    pipeline = LogPipeline(Connection.build(address, address), topic, data_dir, files, once=once)
    pipeline.start()
    return QuickstartRun(address, data_dir, pipeline, broker, began_s, activation_command())


@contextmanager
def _broker(data_dir: Path, bootstrap: str | None) -> Iterator[tuple[QuickstartBroker | None, str]]:
    if bootstrap is not None:
        from moldau.client.config import with_hosts

        yield None, with_hosts(bootstrap)
        return
    from moldau.cli.quickstart.broker_process import PORT, QuickstartBroker

    broker = QuickstartBroker.start(data_dir)
    if broker.moved:
        message(f"Port {PORT} is taken: the broker is at {broker.address}.")
    try:
        yield broker, broker.address
    finally:
        broker.stop()


def _watch(run: QuickstartRun) -> None:
    """Follow and show until Ctrl-C."""
    from moldau.cli.quickstart.live_view import CounterRate, LiveView

    read_rate, count_rate = CounterRate(), CounterRate()
    with LiveView() as view, deferred_interrupts() as let_through, suppress(KeyboardInterrupt):
        while True:
            view.show(_view_state(run, read_rate, count_rate, time.monotonic()))
            for _ in range(_WAITS_PER_VIEW):
                run.serve()
                let_through()


def _view_state(run: QuickstartRun, read_rate: Any, count_rate: Any, now: float) -> LiveViewState:
    from moldau.cli.quickstart.line_counter import GROUP
    from moldau.cli.quickstart.live_view import LiveViewState, SourceRow

    pipeline, counts = run.pipeline, run.pipeline.counts
    read = sum(pipeline.read.values())
    with pipeline.lock:
        rows = [
            SourceRow(source, _minute_text(minute), dict(in_minute), dict(counts.totals[source]))
            for source, minute, in_minute in counts.latest_minutes()
        ]
        counted = counts.counted + counts.caught_up
    moved = run.broker is not None and run.broker.moved
    return LiveViewState(
        address=run.address,
        topic=pipeline.topic,
        group=GROUP,
        data_dir=str(run.data_dir),
        rows=rows,
        lines_read=read,
        read_rate=read_rate.at(now, read),
        count_rate=count_rate.at(now, counted),
        lag=pipeline.lag(),
        left_out=len(run.pipeline.left_out),
        notes=["The default port was in use: note the address."] if moved else [],
        activation=run.activation,
    )


def _minute_text(minute: int) -> str:
    return time.strftime("%m-%d %H:%M", time.localtime(minute * 60))


def _width() -> int | None:
    """The terminal's width; None if standard output is not a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def _summary_lines(summary: dict[str, Any], width: int | None) -> Iterator[str]:
    """The summary as text. Paths are shortened to fit `width` columns, unless that is None."""
    sources = summary["sources"]
    shown = [severity for severity in SEVERITIES if any(severity in found["severities"] for found in sources.values())]
    rows = [
        {"source": source, "read": found["read"], **{name: found["severities"].get(name, 0) for name in shown}}
        for source, found in sources.items()
    ]
    columns = ("source", "read", *shown)
    if width is not None:
        beside = table(columns, [{**row, "source": ""} for row in rows])
        room = max(_SHORTEST_SOURCE, width - max(map(len, beside)) + len("source"))
        rows = [{**row, "source": shorten_path(row["source"], room)} for row in rows]
    yield from table(columns, rows)
    yield ""
    yield f"{summary['lines_read']} lines read, {summary['lines_counted']} counted, in {summary['seconds']} s"
    if summary["caught_up"]:
        yield f"{summary['caught_up']} lines of an earlier run counted as well"
    for path, reason in summary["left_out"].items():
        yield f"left out: {path} ({reason})"


def _print_next_steps(run: QuickstartRun, *, once: bool) -> None:
    if run.broker is None:
        return
    message(f"The lines are in topic {run.pipeline.topic}. To serve them again:")
    message(f"  {command_prefix()} serve --data-dir {shlex.quote(str(run.data_dir))}")
    message(f"  {command_prefix()} consume {run.pipeline.topic} -o -10")
    if once:
        message("Run the quickstart in a terminal to see it live.")
