"""`moldau txn`: list, describe and abort transactions, including hanging ones."""

from __future__ import annotations

from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import repeated_option
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import confirm, emit_object, emit_rows, message, table
from moldau.client.admin.transactions import HANGING_MS, abort_hanging, fence, find_hanging, transaction, transactions
from moldau.client.config import Connection
from moldau.client.groups.offset_reset import duration_s

ANY_DURATION = -1
HANGING_AFTER = f"PT{HANGING_MS // 60_000}M"


@click.group()
def txn() -> None:
    """List, describe and abort transactions.

    Consumers with read_committed cannot read past a hanging transaction. With Apache Kafka, these commands need version
    3.0 or later.
    """


@txn.command("list")
@repeated_option("--state", "states", metavar="STATE", help="Only this state, such as Ongoing; may be repeated.")
@click.option("--longer-than", metavar="DURATION", help="Only transactions open for longer than this, such as PT10M.")
@click.option("--hanging", "hangs", is_flag=True, help="List open transactions that no coordinator will complete.")
@click.option(
    "--older-than", default=HANGING_AFTER, show_default=True, metavar="DURATION", help="The idle time for --hanging."
)
@connection_options
@output_option
def list_transactions(
    connection: Connection, output: str, states: tuple[str, ...], longer_than: str | None, hangs: bool, older_than: str
) -> None:
    """List transactional ids, or hanging transactions.

    \b
    Examples:
      moldau txn list --state Ongoing --longer-than PT10M
      moldau txn list --hanging
    """
    if hangs:
        _list_hanging(connection, output, _ms(older_than))
        return
    longer_ms = ANY_DURATION if longer_than is None else _ms(longer_than)
    rows = [asdict(listing) for listing in transactions(connection, states, longer_ms)]
    emit_rows(output, ("transactional_id", "state", "producer_id", "coordinator"), rows)


def _list_hanging(connection: Connection, output: str, older_ms: int) -> None:
    """Print the hanging transactions, each with its partition, start offset and producer."""
    rows = [
        {
            "at": f"{hanging.partition[0]}:{hanging.partition[1]}:{hanging.start_offset}",
            "topic": hanging.partition[0],
            "partition": hanging.partition[1],
            "start_offset": hanging.start_offset,
            "producer_id": hanging.producer_id,
            "epoch": hanging.epoch,
            "last_written": _time(hanging.last_ms),
        }
        for hanging in find_hanging(connection, older_ms)
    ]
    emit_rows(output, ("at", "producer_id", "epoch", "last_written"), rows)


@txn.command()
@click.argument("transactional_id")
@connection_options
@output_option
def describe(connection: Connection, output: str, transactional_id: str) -> None:
    """Show a transaction: its producer, state and partitions."""
    details = transaction(connection, transactional_id)
    item: dict[str, Any] = {
        "transactional_id": details.transactional_id,
        "state": details.state,
        "producer_id": details.producer_id,
        "epoch": details.epoch,
        "timeout_ms": details.timeout_ms,
        "started": _time(details.started_ms),
        "coordinator": details.coordinator,
        "partitions": [f"{topic}:{index}" for topic, index in details.partitions],
    }
    emit_object(output, item, lambda: table(tuple(item), [item]))


@txn.command()
@click.argument("transactional_id", required=False)
@click.option(
    "--at", "place", metavar="TOPIC:PARTITION:OFFSET", help="A hanging transaction from `txn list --hanging`."
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
def abort(connection: Connection, transactional_id: str | None, place: str | None, yes: bool) -> None:
    """Abort a transaction.

    With a transactional id, this also fences its producer. --at aborts a hanging transaction.

    \b
    Examples:
      moldau txn abort payments
      moldau txn abort --at orders:3:1042
    """
    if (transactional_id is None) == (place is None):
        raise CliError("name a transactional id, or --at TOPIC:PARTITION:OFFSET", code=Exit.USAGE)
    if transactional_id is not None:
        confirm(f"Fence the producer of {transactional_id} and abort its open transaction?", yes=yes)
        fence(connection, transactional_id)
        message(f"{transactional_id}: its producer is fenced")
        return
    topic, index, offset = _parse_position(place or "")
    confirm(f"Abort the transaction that began at {place}?", yes=yes)
    ended = abort_hanging(connection, (topic, index), offset)
    message(f"{place}: aborted the transaction of producer {ended.producer_id}")


def _parse_position(text: str) -> tuple[str, int, int]:
    topic, _, numbers = text.partition(":")
    index, _, offset = numbers.partition(":")
    if not (topic and index.isdecimal() and offset.isdecimal()):
        raise CliError(f"{text} is not TOPIC:PARTITION:OFFSET", code=Exit.USAGE)
    return topic, int(index), int(offset)


def _ms(duration: str) -> int:
    """Convert an ISO-8601 duration such as PT10M to milliseconds."""
    try:
        return duration_s(f"-{duration}") * 1000
    except ValueError:
        raise CliError(f"{duration!r} is not a duration like PT10M or P2D", code=Exit.USAGE) from None


def _time(ms: int) -> str | None:
    """Format epoch milliseconds as an ISO-8601 time in UTC. Return None for a negative value."""
    return None if ms < 0 else datetime.fromtimestamp(ms / 1000, UTC).isoformat(timespec="milliseconds")
