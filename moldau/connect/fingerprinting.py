"""Defines sinks that store the leader epoch and a fingerprint of the last written record with each offset.

The worker compares both with the topic, to detect that a partition has lost records.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from moldau.client.consumer.position_check import NO_EPOCH
from moldau.client.views.captured_tables import TableDeclaration
from moldau.connect.origins import Origins
from moldau.connect.records import Offsets, TopicPartition
from moldau.connect.replicas import ReplicaSink
from moldau.core.base.errors import ConfigError
from moldau.serialization.changes.snapshot_marks import SnapshotMark

LOST = "lost"  # stored instead of a fingerprint if the partition is known to have lost the record


class LastRecord(NamedTuple):
    """The last record of a partition in a batch, as it was before converters and transforms."""

    offset: int
    fingerprint: str
    epoch: int = NO_EPOCH


class FingerprintingSink(ReplicaSink, ABC):
    """The base class of sinks that store a fingerprint of the last written record with each offset.

    The worker stops such a sink if a partition has lost records that the sink has already written.
    """

    stores_offsets = True
    last_records: Mapping[TopicPartition, LastRecord] = {}  # set by the worker before each `put`
    last_read: Mapping[TopicPartition, LastRecord] = {}  # the last records that the worker read, including dropped ones
    origins = Origins()  # set by the worker before `open`
    # Set by the worker before `open`. It returns the declarations of the captured tables among the given topics.
    find_tables: Callable[[Collection[str]], Mapping[str, TableDeclaration]] | None = None

    @abstractmethod
    def stored_records(self) -> Mapping[TopicPartition, LastRecord]:
        """Return what the last `open` loaded about the record before each offset. Some offsets may have no entry."""

    @abstractmethod
    def mark_lost(self, offsets: Offsets) -> None:
        """Store LOST as the fingerprint of these offsets. It stays until the user changes the offsets."""

    def prepare_view(self, topic: str) -> None:
        """Create the missing target table for a materialized view whose topic is still empty."""

    def prepare_copies(self, topics: Collection[str], is_empty: Callable[[str], bool]) -> None:
        """Create the missing target tables for the empty captured tables among these topics."""

    def can_rebuild(self) -> bool:
        """Return whether the sink's settings allow `rebuild`."""
        return False

    def needs_rebuild(self) -> bool:
        """Return whether the target's rows are keyed by Kafka offset, and so must be rebuilt after a data loss.

        New records reuse the offsets of the lost records, and would collide with their rows.
        """
        return False

    def copies_captured_table(self, topic: str) -> bool:
        """Return whether a topic's target table is filled by change data capture.

        A new snapshot of the source table corrects such a target.
        """
        del topic
        return False

    def rebuild(self, earliest: Offsets) -> list[str]:
        """Empty the tables of these partitions and store these offsets, in one transaction. Return the tables' names.

        Raise ConfigError if the sink cannot do that.
        """
        del earliest
        raise ConfigError("only a SQL sink can rebuild its target; omit --rebuild")

    def note_new_target(self, topics: Sequence[str]) -> None:
        """Take note that the target has no offsets for this task. The sink's group has offsets for `topics`."""

    def note_skipped(self, place: TopicPartition, mark: SnapshotMark | None, timestamp_ms: int) -> None:
        """Take note that the worker skips a bad record with this snapshot header and timestamp."""
