"""`moldau cluster elect`: preferred and unclean leader elections."""

from __future__ import annotations

from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import confirm, emit_rows, message
from moldau.client.admin.elections import elect_leaders, needs_election
from moldau.client.admin.metadata import all_topics, describe_topic
from moldau.client.admin.propagation import read_until
from moldau.client.config import Connection
from moldau.client.model import PartitionInfo, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError, some_of

COLUMNS = ("topic", "partition", "leader", "new_leader", "result")
ELECTED = "elected"
NOT_NEEDED = "not needed"
_REASONS = {
    ErrorCode.ELECTION_NOT_NEEDED: NOT_NEEDED,
    ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE: "the preferred replica is down or not in sync",
    ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE: "no replica is running",
}


@click.command()
@click.option("--unclean", is_flag=True, help="Elect any running replica where there is no leader. Can lose records.")
@click.option("--topic", metavar="NAME", help="Only this topic.")
@click.option("--partition", type=click.IntRange(min=0), metavar="P", help="Only this partition of --topic.")
@click.option("--dry-run", is_flag=True, help="Show the partitions that need an election and change nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
@output_option
def elect(connection: Connection, output: str, topic: str | None, partition: int | None, **flags: bool) -> None:
    """Run a preferred or an unclean leader election.

    By default, the preferred (first) replica of each partition becomes its leader. With --unclean, a leaderless
    partition gets a leader even if no replica is in sync. Records that the new leader lacks are lost. Exits with 1 if
    an election fails.

    A preferred election loses no records, because the replica must be in sync. An unclean election asks first. Without
    --topic, elections cover all topics you may describe.

    \b
    Examples:
      moldau cluster elect --unclean --dry-run
      moldau cluster elect --unclean --topic orders --partition 0
    """
    if partition is not None and topic is None:
        raise CliError("--partition needs --topic", code=Exit.USAGE)
    unclean = flags["unclean"]
    with BrokerPool(connection) as brokers:
        selected = _partitions(brokers, topic, partition)
        alive = brokers.nodes()
        needed = {key: part for key, part in selected.items() if needs_election(part, alive, unclean=unclean)}
        if not needed:
            emit_rows(output, COLUMNS, [])
            message(f"no election is needed: every partition has {'a' if unclean else 'its preferred'} leader")
            return
        if flags["dry_run"]:
            emit_rows(output, COLUMNS, [_row(key, part, -1, "needed") for key, part in needed.items()])
            message("nothing was changed")
            return
        if unclean:
            question = (
                f"Elect leaders for {_names(list(needed))}? Records that a new leader lacks are lost permanently."
            )
            confirm(question, yes=flags["yes"])
        errors = elect_leaders(brokers, list(needed), unclean=unclean, timeout_s=connection.timeout_s)
        elected = needed.keys() - errors.keys()
        leaders = read_until(
            lambda: {key: part.leader for key, part in _partitions(brokers, topic, partition).items()},
            lambda now: all(now.get(key) != needed[key].leader for key in elected),
            connection.timeout_s,
        )
    rows = [_row(key, part, leaders.get(key, -1), _result(errors.get(key))) for key, part in needed.items()]
    emit_rows(output, COLUMNS, rows)
    if failed := [key for key, error in errors.items() if error.code != ErrorCode.ELECTION_NOT_NEEDED]:
        hint = "`moldau cluster health` shows which replicas are missing; start their brokers and try again"
        raise CliError(f"the election failed for {_names(failed)}", hint=hint)


def _partitions(brokers: BrokerPool, topic: str | None, index: int | None) -> dict[PartitionKey, PartitionInfo]:
    """Return the partitions that --topic and --partition select. The default is all partitions."""
    topics = all_topics(brokers).values() if topic is None else [describe_topic(brokers, topic)]
    partitions = {(described.name, part.id): part for described in topics for part in described.partitions}
    selected = {key: part for key, part in partitions.items() if index in (None, part.id)}
    if index is not None and not selected:
        hint = f"`moldau topic describe {topic}` lists its partitions"
        raise CliError(f"topic {topic} has no partition {index}", code=Exit.NOT_FOUND, hint=hint)
    return selected


def _result(error: KafkaError | None) -> str:
    """Return the text of the `result` column for one partition's election."""
    return ELECTED if error is None else _REASONS.get(error.code, error.message or error.code.name)


def _row(key: PartitionKey, before: PartitionInfo, leader: int, result: str) -> dict[str, Any]:
    leaders = [id if id >= 0 else None for id in (before.leader, leader)]
    return dict(zip(COLUMNS, (*key, *leaders, result), strict=True))


def _names(keys: list[PartitionKey]) -> str:
    return some_of([f"{topic}-{index}" for topic, index in keys])
