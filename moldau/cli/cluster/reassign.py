"""`moldau reassign`: plan, start, watch and cancel partition reassignments."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict

import click

from moldau.cli.cluster.reassign_throttle import (
    HINT_WAIT,
    RATE,
    release_idle,
    report_throttle,
    throttle,
    throttle_plan,
    wait,
    wait_and_release,
)
from moldau.cli.common.errors import usage_errors
from moldau.cli.common.option_kinds import repeated_option
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import confirm, emit_rows, message
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.reassignment.planning import PlacementImpossible, read_layout
from moldau.client.reassignment.reassignments import (
    decode_plan,
    encode_plan,
    list_reassignments,
    names_log_dirs,
    reassign,
)
from moldau.core.base.errors import MoldauError


@click.group("reassign", commands=[throttle, wait])
def reassign_group() -> None:
    """Reassign partitions to other brokers."""


@reassign_group.command("plan")
@repeated_option("--topic", "topics", metavar="NAME", help="Only this topic; may be repeated.")
@click.option("--without", type=int, multiple=True, metavar="ID", help="Move all replicas off this broker.")
@click.option("--replication-factor", "factor", type=click.IntRange(min=1), help="The new replication factor.")
@click.option("--save", type=click.File("w", lazy=True), metavar="FILE", help="Write the plan for `apply`.")
@connection_options
@output_option
def make_plan(
    connection: Connection,
    output: str,
    topics: tuple[str, ...],
    without: tuple[int, ...],
    factor: int | None,
    save: click.utils.LazyFile | None,
) -> None:
    """Plan a reassignment that balances the brokers. It changes nothing.

    The plan's goals, in order of priority: respect racks and cordons; relieve full disks; then even out each topic's
    replicas, the bytes, the traffic and the leaders. It uses the balancer's tolerances, and explains each move.

    It moves all replicas off a broker that is not running, with a warning. For a reassignment in progress, it starts
    from the target replicas.

    \b
    Example: retire broker 3
      moldau reassign plan --without 3 --save plan.json
      moldau reassign apply plan.json
    """
    layout = read_layout(connection)
    with usage_errors(hint="add brokers, or lower the replication factor", caught=PlacementImpossible):
        plan = layout.plan(topics=topics, without=without, factor=factor)
    moves = plan.moves
    selected = [replicas for (topic, _), replicas in layout.replicas.items() if not topics or topic in topics]
    for away in sorted({id for replicas in selected for id in replicas}.difference(layout.state.alive, without)):
        message(f"warning: broker {away} is not running: the plan moves all replicas off it")
    for warning in plan.warnings:
        message(f"warning: {warning}")
    reduced = {move.topic: len(move.after) for move in moves if 1 < len(move.after) < len(move.before)}
    _warn_of_minimums(connection, reduced)
    rows = [
        {
            "topic": move.topic,
            "partition": move.partition,
            "from": list(move.before),
            "to": list(move.after),
            "bytes": move.copied_bytes,
            "reason": move.reason,
        }
        for move in sorted(moves, key=lambda move: (move.topic, move.partition))
    ]
    emit_rows(output, ("topic", "partition", "from", "to", "bytes", "reason"), rows)
    message(f"{len(moves)} of {len(selected)} partitions change; {plan.copied_bytes:,} bytes have to be copied")
    if save is not None:  # write an empty plan too, so that `apply` does not find an earlier one
        save.write(encode_plan({(move.topic, move.partition): move.after for move in moves}) + "\n")


def _warn_of_minimums(connection: Connection, factors: Mapping[str, int]) -> None:
    """Warn of each topic that would need all of its replicas for a write. `factors` has its new replication factor."""
    if not factors:
        return
    cluster = Admin(connection)
    for topic, factor in sorted(factors.items()):
        minimum = cluster.readable_topic_config(topic, "min.insync.replicas")
        if minimum.isdecimal() and int(minimum) >= factor:
            message(
                f"warning: {topic} has min.insync.replicas={minimum}, so with {factor} replicas it takes no writes "
                f"while one is down. To allow them, run `moldau topic alter {topic} --set "
                f"min.insync.replicas={factor - 1}`"
            )


@reassign_group.command()
@click.argument("file", type=click.File())
@click.option("--throttle", "rate", type=RATE, help="Limit replication, in bytes per second per broker, such as 50MB.")
@click.option("--wait/--no-wait", "waiting", default=None, help="Wait until done.  [default: only with --throttle]")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
def apply(
    connection: Connection, file: click.utils.LazyFile, rate: int | None, waiting: bool | None, yes: bool
) -> None:
    """Start the reassignments in a plan.

    FILE is a plan from `reassign plan` or Apache Kafka's kafka-reassign-partitions; use - for standard input. With
    --throttle the command waits for the reassignments, then removes the throttle. Moves between log directories are
    skipped with a warning.

    \b
    Example:
      moldau reassign apply plan.json --throttle 50MB
    """
    with usage_errors(file.name):
        text = file.read()
        targets = decode_plan(text)
    if not targets:
        message("the plan moves nothing")
        return
    if names_log_dirs(text):
        message("warning: log_dirs in the plan are ignored: each broker chooses the log directory")
    confirm(f"Reassign {len(targets)} partitions to other brokers?", yes=yes)
    try:
        if rate is not None:
            throttle_plan(connection, targets, rate)
        reassign(connection, targets)
    except MoldauError:
        if rate is not None:
            with suppress(MoldauError):  # a failed cleanup must not hide the original error
                release_idle(connection, targets.__contains__)
        raise
    message(f"{len(targets)} partitions are being reassigned; `moldau reassign status` shows them")
    if waiting or (waiting is None and rate is not None):
        wait_and_release(connection, targets)
    elif rate is not None:
        message(HINT_WAIT)


@reassign_group.command()
@connection_options
@output_option
def status(connection: Connection, output: str) -> None:
    """List the reassignments in progress."""
    moves = list_reassignments(connection)
    emit_rows(output, ("topic", "partition", "replicas", "adding", "removing"), [asdict(move) for move in moves])
    report_throttle(connection, moves)
    if not moves:
        message("no reassignment is in progress")
        return
    busy = Counter(broker for move in moves for broker in move.adding)
    copying = ", ".join(f"broker {broker} copies {count}" for broker, count in sorted(busy.items()))
    message(f"{len(moves)} in progress: {copying or 'replicas are being removed'}")


@reassign_group.command()
@repeated_option("--topic", "topics", metavar="NAME", help="Only this topic; may be repeated.")
@connection_options
def cancel(connection: Connection, topics: tuple[str, ...]) -> None:
    """Cancel the reassignments in progress.

    Partitions keep their original replicas, and their throttle is removed.
    """
    moves = [move for move in list_reassignments(connection) if not topics or move.topic in topics]
    if moves:
        reassign(connection, {(move.topic, move.partition): None for move in moves})
    message(f"{len(moves)} cancelled")
    release_idle(connection, lambda key: not topics or key[0] in topics)
