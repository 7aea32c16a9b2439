"""Checks whether a stored offset still refers to the same record.

A recreated topic is detected by its new id. Lost records are detected by leader epochs (KIP-320). After a restore from
a backup, a failover to a mirror or an unclean election, new records have a higher epoch. The leader then reports where
the reader's epoch ends. If that end is before the stored offset, the log has lost records that the reader had read.

Epochs are not enough in three cases: a restored disk snapshot reuses epochs, a restore has aborted a transaction, or
the reader has stored no epoch. For these cases, the check compares a hash (fingerprint) of the last record read.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum
from functools import partial
from typing import NamedTuple

from moldau.client.admin.configs import mirror_config_values
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import LEADER_CHANGED, BulkReader
from moldau.client.consumer.fingerprints import RecordIdentity, fetch_identities
from moldau.client.errors import Unreachable
from moldau.client.model import LATEST, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from moldau.core.base.ids import uuid_text
from moldau.core.protocol.mirrors import FORCED_EPOCH

NO_EPOCH = -1
_RETRY_S = 0.1


class ReaderPosition(NamedTuple):
    """What a reader has stored about one partition. Fields that have their default value are not checked.

    `offset` is the next offset to read. `epoch` and `fingerprint` must describe the record at exactly `offset - 1`,
    which may be a transaction marker. `topic_id` is in base64, as in `TopicDescription.id`.
    """

    offset: int
    topic_id: str = ""
    epoch: int = NO_EPOCH
    fingerprint: str = ""


class LogFacts(NamedTuple):
    """What a partition's leader reports about a reader's position."""

    end_offset: int  # the high watermark
    topic_id: str = ""
    epoch_end: tuple[int, int] | None = None  # the OffsetForLeaderEpoch response, as (epoch, end offset)
    record: RecordIdentity | None = None  # the record before the position, unless it was removed or not read


class PositionState(Enum):
    SAME = "same"
    TOPIC_REPLACED = "topic replaced"
    DIVERGED = "diverged"


class PositionCheck(NamedTuple):
    """The result of checking one position.

    `diverged_at` is the first offset that the log has lost, if the epochs show it. Transactions that were open at that
    offset may have been aborted since. `is_confirmed` is False if the state is SAME only because neither an epoch nor a
    fingerprint could be compared.
    """

    state: PositionState
    diverged_at: int | None = None
    is_confirmed: bool = True

    @property
    def is_same(self) -> bool:
        return self.state is PositionState.SAME


def compare_position(position: ReaderPosition, log: LogFacts) -> PositionCheck:
    """Decide whether the log still has the records that were read before a position."""
    if position.topic_id and log.topic_id and position.topic_id != log.topic_id:
        return PositionCheck(PositionState.TOPIC_REPLACED)
    if position.offset <= 0:
        return PositionCheck(PositionState.SAME)
    if log.epoch_end is not None and (end := log.epoch_end[1]) < position.offset:
        # The end is -1 if the reader's epoch is newer than the leader's.
        return PositionCheck(PositionState.DIVERGED, end if end >= 0 else None)
    if log.end_offset < position.offset:
        return PositionCheck(PositionState.DIVERGED)
    if log.record is None:
        # If the log lacks the reader's epoch, the position is only unconfirmed. That does not prove a loss, because
        # compaction can remove all records of an epoch.
        has_epoch = log.epoch_end is not None and log.epoch_end[0] == position.epoch
        return PositionCheck(PositionState.SAME, is_confirmed=has_epoch)
    is_same = position.epoch in (NO_EPOCH, log.record.epoch) and position.fingerprint in ("", log.record.fingerprint)
    return PositionCheck(PositionState.SAME if is_same else PositionState.DIVERGED)


def check_positions(
    connection: Connection, positions: Mapping[PartitionKey, ReaderPosition], *, read_committed: bool = True
) -> dict[PartitionKey, PositionCheck]:
    """Check positions against their partitions. This needs only the right to read the topics.

    `read_committed` must be the reader's isolation level. Requests are retried until the connection's timeout. Raise
    Unreachable, LoginFailed or KafkaError on failure, which includes a topic that does not exist.
    """
    facts = fetch_log_facts(connection, positions, read_committed=read_committed) if positions else {}
    return {key: compare_position(position, facts[key]) for key, position in positions.items()}


def fetch_log_facts(
    connection: Connection, positions: Mapping[PartitionKey, ReaderPosition], *, read_committed: bool = True
) -> dict[PartitionKey, LogFacts]:
    """Ask the leaders for all that `compare_position` needs. Raise the same errors as `check_positions`."""
    ask = partial(_ask_leaders, connection, positions)
    facts = retry_while((KafkaError, Unreachable), ask, connection.timeout_s, _RETRY_S, LEADER_CHANGED)
    wanted = {key: position.offset - 1 for key, position in positions.items() if _needs_record(position, facts[key])}
    records = fetch_identities(connection, wanted, read_committed=read_committed)
    return {key: log._replace(record=records.get(key)) for key, log in facts.items()}


def forced_epochs(connection: Connection, topics: Collection[str]) -> dict[str, int]:
    """Return the first leader epoch after each topic's latest forced promotion. Topics without one are omitted.

    A forced promotion makes a mirrored topic writable without waiting for a complete copy.
    """
    with BrokerPool(connection) as brokers:
        values = mirror_config_values(brokers, topics, FORCED_EPOCH)
    return {topic: epoch for topic, text in values.items() if (epoch := int(text or 0))}


def topic_id_text(topic_id: bytes) -> str:
    """Return a topic id in base64. Return an empty string for the zero id of brokers without topic ids."""
    return uuid_text(topic_id) if any(topic_id) else ""


def _needs_record(position: ReaderPosition, log: LogFacts) -> bool:
    """Return whether the record before a position could show a loss that the other facts do not show."""
    check = compare_position(position, log)
    is_comparable = bool(position.fingerprint) or (position.epoch != NO_EPOCH and not check.is_confirmed)
    return check.is_same and position.offset > 0 and is_comparable


def _ask_leaders(
    connection: Connection, positions: Mapping[PartitionKey, ReaderPosition]
) -> dict[PartitionKey, LogFacts]:
    """Return the topic id, the end offset and the end of the reader's epoch for each position."""
    with BulkReader(connection) as reader:
        existing = reader.existing(positions)  # a recreated or restored topic can have fewer partitions
        ends = reader.offsets(existing, LATEST, with_open=True, refresh=False)
        epoch_ends = reader.epoch_ends({key: positions[key].epoch for key in existing if positions[key].epoch >= 0})
        return {
            key: LogFacts(ends.get(key, 0), topic_id_text(reader.topic_id(key[0])), epoch_ends.get(key))
            for key in positions
        }
