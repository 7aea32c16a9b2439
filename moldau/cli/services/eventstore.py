"""`moldau eventstore`: create event stores, append and read events, and run projections."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Coroutine
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, TypeVar

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import emit_object, emit_rows, message
from moldau.cli.common.signals import interrupted_by_signals
from moldau.cli.services.eventstore_project import project
from moldau.client.config import Connection

if TYPE_CHECKING:
    from moldau.eventstore.logs.log import EncodedEvent, StoredEvent

T = TypeVar("T")

SHOWN_MAX = 200  # characters of a rejected event in the error message
COLUMNS = ("stream", "version", "time", "type", "data")


@click.group()
def eventstore() -> None:
    """Create, read and append to event stores, and run projections."""


eventstore.add_command(project)


def _run(work: Coroutine[Any, Any, T]) -> T:
    with interrupted_by_signals():
        return asyncio.run(work)


@eventstore.command()
@click.argument("topic")
@click.option("--partitions", type=click.IntRange(1, 10_000), default=1, show_default=True, help="Cannot be changed.")
@connection_options
def create(connection: Connection, topic: str, partitions: int) -> None:
    """Create the topic of an event store."""
    from moldau.eventstore.logs.topic_log import TopicLog

    async def work() -> int:
        log = TopicLog(connection, topic, partitions)
        try:
            await log.open()
            return log.partitions
        finally:
            await log.close()

    there = _run(work())
    if there != partitions:
        raise CliError(f"{topic} already exists with {there} partitions; that cannot be changed")
    message(f"{topic} is ready for events")


@eventstore.command()
@click.argument("topic")
@click.argument("stream", required=False)
@click.option("--after", type=click.IntRange(0), default=0, help="Only events after this stream version.")
@click.option("--limit", type=click.IntRange(1), default=1000, show_default=True, help="The most events to show.")
@output_option
@connection_options
def read(connection: Connection, topic: str, stream: str | None, after: int, limit: int, output: str) -> None:
    """Show the events of one STREAM, or of all streams."""
    found = _run(_read(connection, topic, stream, after, limit + 1))
    emit_rows(output, COLUMNS, [_row(event) for event in found[:limit]])
    if len(found) > limit:
        message(f"there are more than {limit:,} events: raise --limit to see them")


async def _read(connection: Connection, topic: str, stream: str | None, after: int, limit: int) -> list[StoredEvent]:
    from moldau.eventstore.logs.topic_log import TopicLog

    log = TopicLog(connection, topic, partitions=0)
    found: list[StoredEvent] = []
    try:
        await log.open()
        partitions = range(log.partitions) if stream is None else [log.partition_of(stream)]
        for partition in partitions:
            offset, end = 0, await log.end(partition)
            while offset < end and len(found) < limit:
                page = await log.fetch(partition, offset)
                offset = page.next_offset
                found += [each for each in page.events if stream in (None, each.stream) and each.version > after]
    finally:
        await log.close()
    return found[:limit]


def _row(event: StoredEvent) -> dict[str, Any]:
    when = datetime.fromtimestamp(event.time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    try:
        data = json.loads(event.data)
    except (ValueError, RecursionError):
        data = event.data.decode("utf-8", "replace")
    place = {"partition": event.partition, "offset": event.offset, "id": event.id}
    return {
        "stream": event.stream,
        "version": event.version,
        "time": when.replace("+00:00", "Z"),
        "type": event.type,
        "data": data,
        **place,
    }


@eventstore.command()
@click.argument("topic")
@click.argument("stream")
@click.argument("events", metavar="EVENT...", nargs=-1, required=True)
@click.option("--expected", type=click.IntRange(0), required=True, help="The stream's current version; 0 if it is new.")
@click.option("--id", "id", help="An idempotency key: repeating an append with the same id changes nothing.")
@output_option
@connection_options
def append(
    connection: Connection, topic: str, stream: str, events: tuple[str, ...], expected: int, id: str | None, output: str
) -> None:
    """Append events to a stream atomically.

    Each EVENT is a JSON object with a "type" field.

    \b
    Example:
      moldau eventstore append accounts acc-1 --expected 0 '{"type": "account-opened", "owner": "Ann"}'
    """
    from moldau.eventstore.logs.topic_log import TopicLog

    payloads = [_payload(text) for text in events]

    async def work() -> None:
        log = TopicLog(connection, topic, partitions=0)
        try:
            await log.open()
            await log.append(stream, payloads, expected, id or "")
        finally:
            await log.close()

    _run(work())
    version = expected + len(payloads)
    emit_object(output, {"stream": stream, "version": version}, lambda: [f"{stream} is at version {version}"])


def _payload(text: str) -> EncodedEvent:
    """The event as it was typed, so that long numbers keep their digits. Raises CliError if no store could read it."""
    import msgspec

    from moldau.eventstore.events.codec import check_depth
    from moldau.eventstore.logs.log import EncodedEvent

    data = text.strip().encode()
    try:
        event = msgspec.json.decode(data)  # as strict as a store: no NaN, no lone surrogates
        check_depth(data)
        json.loads(data, object_pairs_hook=_reject_repeated_names)
    except RecursionError:
        reason = ": it is nested too deeply"
    except (ValueError, msgspec.MsgspecError) as error:
        reason = f": {error}"
    else:
        if isinstance(event, dict) and isinstance(event.get("type"), str):
            return EncodedEvent(event["type"], data)
        reason = ""
    shown = text if len(text) <= SHOWN_MAX else f"{text[:SHOWN_MAX]}..."
    raise CliError(f'{shown} is not a JSON object with a "type"{reason}', code=Exit.USAGE)


def _reject_repeated_names(pairs: list[tuple[str, Any]]) -> None:
    for name, count in Counter(name for name, _ in pairs).items():
        if count > 1:
            raise ValueError(f"the name {name!r} is repeated")
