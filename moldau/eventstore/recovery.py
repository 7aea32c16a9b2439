"""Finds incomplete transactions after a mirror of an event store was promoted by force.

The mirror's partitions may end at different moments. A transaction is *torn* if its records reached the mirror in only
some partitions. Only the application can complete or undo it. So a store does not open after a forced promotion until
`moldau eventstore recover` has listed the torn transactions.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from moldau.client.errors import NotFound
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.event_records import RECEIPT_PREFIX, id_in_receipt, receipt_name
from moldau.eventstore.errors import Conflict, StoreError
from moldau.eventstore.logs.log import EventLog, StoredEvent, StreamPage, StreamQuery
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.privacy.ledger import Ledger
from moldau.eventstore.reading.loss_check import fetch_past
from moldau.eventstore.writing.arguments import new_id
from moldau.eventstore.writing.receipts import RECEIPT_TYPE, receipt_write, versions_of


class TornTransaction(NamedTuple):
    """One stream of a torn transaction. `outcome` says whether its event at `version` was "kept" or "lost"."""

    id: str
    stream: str
    version: int
    outcome: str


async def require_recovered(log: TopicLog, topic: str) -> None:
    """Raise StoreError if the topic is a mirror that was promoted by force, and has not been recovered since."""
    if not log.forced_epoch:
        return
    try:
        page = await _event_at(log, _recovery_stream(log), 1)
    except KafkaError as error:
        if error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            return  # Skip the check for a client without read permission, because it cannot load a wrong state.
        raise
    # `moldau eventstore recover` writes a marker record, but retention or trimming may have deleted it since. So the
    # marker is not required if the log starts after the promotion: no events from before it are left.
    if not page.version and not (page.start_offset and await log.starts_after_promotion(page.start_offset)):
        raise StoreError(
            f"The topic {topic} was promoted with --force, so transactions and erasures may be incomplete. "
            f"Run `moldau eventstore recover {topic}`"
        )


async def finish_recovery(log: TopicLog) -> None:
    """Mark a store as recovered after a forced promotion, so that it can be opened again.

    First append any lost `Forgotten` events, which announce that a person's data was erased.
    """
    ledger = Ledger(log, create=False)
    after = 0
    try:
        with suppress(NotFound):  # a store without personal fields has no topic of keys
            await ledger.log.open()
            while (page := await ledger.forgotten(after))[0]:
                subjects, after, _ = page
                for subject in subjects:
                    await ledger.announce(subject)
    finally:
        await ledger.log.close()
    with suppress(Conflict):  # the command was run before
        await log.commit([receipt_write(_recovery_stream(log), {})], {}, new_id())


async def torn_transactions(log: TopicLog) -> AsyncIterator[TornTransaction]:
    """Read the whole store, and yield each transaction that has lost its events in some partitions."""
    for partition in range(log.partitions) if log.partitions > 1 else ():
        offset = 0
        end = await log.end(partition)
        while offset < end:
            page = await fetch_past(log, partition, offset)
            offset = page.next_offset
            records = [record for record in page.events if record.offset in page.transactional]
            for parts in await asyncio.gather(*(_torn_parts(log, record) for record in records)):
                for part in parts:
                    yield part


async def _torn_parts(log: TopicLog, record: StoredEvent) -> Sequence[TornTransaction]:
    """Check whether a record's transaction was partly lost. If so, return an entry for each of its known streams.

    Each transaction writes a receipt: a record that lists its streams. If `record` is a receipt, all events that it
    lists must exist. If `record` is an event, its transaction's receipt must exist.
    """
    if record.type == RECEIPT_TYPE:
        id = id_in_receipt(record.stream)
        parts = []
        is_transaction = record.stream == receipt_name(record.partition, id)
        for stream, version in versions_of(record).items() if is_transaction else ():
            page = await _event_at(log, stream, version)
            is_kept = page.version >= version and all(event.id == id for event in page.events)
            parts.append(TornTransaction(id, stream, version, "kept" if is_kept else "lost"))
        return parts if any(part.outcome == "lost" for part in parts) else ()
    # Skip internal records. Also skip a store that came from Apache Kafka: its plain appends are transactions without a
    # receipt, and would look partly lost.
    if record.stream.startswith(RECEIPT_PREFIX) or not log.is_checked:
        return ()
    for partition in dict.fromkeys([log.partition_of(record.id), record.partition, *range(log.partitions)]):
        if (await _event_at(log, receipt_name(partition, record.id), 1)).version:
            return ()
    return [TornTransaction(record.id, record.stream, record.version, "kept")]


async def _event_at(log: EventLog, stream: str, version: int) -> StreamPage:
    return (await log.read_streams([StreamQuery(stream, version - 1, version)]))[0]


def _recovery_stream(log: TopicLog) -> str:
    """Return the name of the internal stream that records the recovery from the latest forced promotion.

    The name has a reserved prefix, so readers skip this stream.
    """
    return f"{RECEIPT_PREFIX}0:recovered:{log.forced_epoch}"
