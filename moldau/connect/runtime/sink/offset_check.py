"""Stops a SQL or S3 sink whose stored offsets refer to records that the topic has lost, as after a restore.

The sink stores a fingerprint of its last record. The fingerprint is compared with the log when a partition is assigned,
and after a lost connection. If they differ, the sink fails at every start until the user sets its offsets.

No comparison is possible if compaction or retention has removed the record, or if no fingerprint was stored, as in
version 0.3 and earlier. The sink then continues if the log reaches its stored offset. It warns if its consumer group's
offset is lower than the stored offset. That is not an error, because it happens after a crash as well as after a
restore.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from confluent_kafka import KafkaException, Message

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.consumer.fingerprints import fetch_fingerprints, fingerprint
from moldau.client.errors import TlsFailed, UnsupportedApi
from moldau.client.model import LATEST, PartitionKey
from moldau.client.net.authentication import can_log_in
from moldau.client.pipeline.model import PipelineError
from moldau.connect.fingerprinting import LOST, FingerprintingSink, LastRecord
from moldau.connect.records import Offsets, TopicPartition
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.core.base.errors import CorruptData, MoldauError
from moldau.worker.failures import reported_error

logger = logging.getLogger("moldau.connect")

_NEW_TARGET = "its target has no offsets, so it may lack the earlier records; see `moldau connector offsets`"

_LISTED_MAX = 5


class SinkHistoryLost(ConnectorTaskFailed):
    """The sink would skip or repeat records. Only the user can choose where it continues."""


class SinkLogWentBack(MoldauError):
    """Raised when a partition has lost records that a running task has read.

    The task then restarts, and checks its stored offsets.
    """


def last_records(last: Mapping[TopicPartition, Any]) -> dict[TopicPartition, LastRecord]:
    """Return the offset and the fingerprint of each partition's last message."""
    return {
        place: LastRecord(message.offset(), fingerprint(message.timestamp()[1], message.key(), message.value()))
        for place, message in last.items()
    }


class SinkHistoryCheck:
    """Checks that the records which a sink task has already read are still in their partitions."""

    def __init__(self, connection: Connection, group: str, counts: Counter[str], *, read_committed: bool) -> None:
        self._counts = counts
        self._connection = connection
        self._group = group
        self._read_committed = read_committed
        self._next_offsets: dict[TopicPartition, int] = {}
        self._last_read: dict[TopicPartition, LastRecord] = {}
        self._is_supported = True
        # The partitions that must be checked for lost records, because the consumer has lost a connection.
        self.unchecked: set[TopicPartition] = set()

    def assign(self, sink: FingerprintingSink, offsets: Offsets) -> None:
        """Raise SinkHistoryLost if the sink's stored offsets refer to records that the log has lost.

        Raise Unreachable or KafkaError if the log cannot be read.
        """
        self._next_offsets = {place: offset for place, offset in offsets.items() if offset > 0}
        stored = sink.stored_fingerprints()
        self._last_read = {place: LastRecord(offsets[place] - 1, stored[place]) for place in offsets.keys() & stored}
        sink.last_read = self._last_read
        with self._if_supported(sink.name):
            if lost := self._lost(sink):
                # Store which records are lost. New records, retention or compaction could hide the loss from a later
                # check.
                sink.mark_lost(lost)
                raise SinkHistoryLost(self._explanation(sink.name, lost))

    def check_new_target(self, name: str, places: Sequence[TopicPartition]) -> Iterator[PipelineError]:
        """Yield an error if the sink's group has committed offsets for these partitions, but its target has none.

        The target may be new, and lack the earlier records. The sink still does not start over, because the same
        happens when it takes over a group and a target from Kafka Connect.
        """
        with suppress(KafkaException, MoldauError):  # this check only warns, so it must not fail the task
            if any(map(Admin(self._connection).committed(self._group).get, places)):
                logger.warning("%s: %s", name, _NEW_TARGET)
                yield reported_error(_NEW_TARGET)

    def read(self, name: str, last_messages: Mapping[TopicPartition, Message]) -> None:
        """Remember the last record of each partition in a poll.

        After a lost connection, first raise SinkLogWentBack if the previously read record has changed in the log.
        """
        last = last_records(last_messages)
        if self._is_supported and (places := self.unchecked & last.keys() & self._last_read.keys()):
            before = {place: self._last_read[place] for place in places}
            # Compare the previously read record with the log only if this poll has returned a later offset. Otherwise
            # the log may now end before that record. `advance` raises an error for that case.
            wanted: dict[PartitionKey, int] = {
                place: record.offset for place, record in before.items() if record.offset < last[place].offset
            }
            with self._if_supported(name):
                current = fetch_fingerprints(self._connection, wanted, read_committed=self._read_committed)
                for place, record in before.items():
                    if current.get(place, record.fingerprint) != record.fingerprint:
                        raise SinkLogWentBack(f"{place.topic}-{place.partition} has lost offset {record.offset}")
        self.unchecked.difference_update(last)
        self._last_read |= last

    def advance(self, first: Mapping[PartitionKey, int], after: Offsets) -> None:
        """Raise SinkLogWentBack if a poll returns offsets that were already read.

        `first` has the poll's first offsets. `after` has the offsets at which the next poll should start.
        """
        for (topic, partition), offset in first.items():
            if offset < self._next_offsets.get(TopicPartition(topic, partition), 0):
                raise SinkLogWentBack(f"{topic}-{partition} went back to offset {offset}")
        self._next_offsets.update(after)

    @contextmanager
    def _if_supported(self, name: str) -> Iterator[None]:
        """Turn the check off with a warning if Moldau's own client cannot read the log.

        The sink may still work, because librdkafka supports older brokers and formats, and may trust other
        certificates.
        """
        try:
            yield
            self._is_supported = True
        except (UnsupportedApi, CorruptData, TlsFailed) as error:
            logger.warning("%s cannot notice if a topic is restored from a backup: %s", name, error)
            self._next_offsets.clear()
            self._is_supported = False

    def _lost(self, sink: FingerprintingSink) -> Offsets:
        """Return the stored offsets that are past the log's end, are marked lost, or have another fingerprint."""
        offsets, stored = dict(self._next_offsets), sink.stored_fingerprints()
        if not can_log_in(self._connection.settings):
            raise UnsupportedApi("the check does not support the sink's login method or key store")
        if not offsets:
            return {}
        with BulkReader(self._connection) as reader:
            ends = reader.offsets(offsets, LATEST, with_open=True)
        lost = {place for place, offset in offsets.items() if offset > ends[place] or stored.get(place) == LOST}
        if unproven := lost - stored.keys():
            # Earlier releases stored neither a fingerprint nor a topic id. If the group has no offset, the topic was
            # probably recreated, because deleting a topic also deletes its group offsets.
            for place in unproven - Admin(self._connection).committed(self._group).keys():
                logger.warning(
                    "%s: %s-%d ends before the stored offset %d, so it is treated as a new topic",
                    *(sink.name, *place, self._next_offsets.pop(place)),
                )
                lost.remove(place)
        wanted = {(place.topic, place.partition): offsets[place] - 1 for place in offsets.keys() & stored.keys() - lost}
        current = fetch_fingerprints(self._connection, wanted, read_committed=self._read_committed)
        lost |= {place for place in offsets if place in current and current[place] != stored[place]}
        if not lost and (unconfirmed := sorted(place for place in self._next_offsets if place not in current)):
            with suppress(KafkaException, MoldauError):  # this check only warns, so it must not fail the task
                self._compare_with_group(sink.name, unconfirmed)
        return {place: offsets[place] for place in sorted(lost)}

    def _compare_with_group(self, name: str, places: Sequence[TopicPartition]) -> None:
        """Warn about partitions where the group's offset is lower than the sink's stored offset.

        This may mean that the cluster was restored from a backup. It also happens after a crash, so it must not stop
        the sink.
        """
        committed = Admin(self._connection).committed(self._group)
        for place in places:
            if committed.get(place, 0) < self._next_offsets[place]:
                self._counts["unconfirmed_offsets"] += 1
                logger.warning(
                    "%s continues %s-%d at offset %d, but its group is at %d. This is harmless after a crash. If the "
                    "cluster was restored from a backup, the sink skips records: move the sink back to the group's "
                    "offset with `moldau connector offsets`",
                    *(name, *place, self._next_offsets[place], committed.get(place, 0)),
                )

    def _explanation(self, name: str, lost: Offsets) -> str:
        """Return the error message that lists the lost records and tells the user how to reset the offsets."""
        listed = [f"{topic}-{partition} at offset {offset - 1}" for (topic, partition), offset in lost.items()]
        more = f" and {len(listed) - _LISTED_MAX} more" if len(listed) > _LISTED_MAX else ""
        committed: Mapping[PartitionKey, int] = {}
        with suppress(KafkaException, MoldauError):  # without the group's offsets, give the advice for the usual case
            committed = Admin(self._connection).committed(self._group)
        if any(committed.get(place, 0) >= offset for place, offset in lost.items()):
            return (
                f"{name} has written records that its topics no longer have "
                f"({', '.join(listed[:_LISTED_MAX])}{more}), probably after a lost disk or an unclean election. "
                "Continuing would skip records. Its group's offsets are also too high. Run `moldau connector stop "
                f"{name}` and `moldau connector offsets {name} --output json > FILE`. In FILE, lower each offset to "
                f"the first lost offset (see the broker's log). Then run `moldau connector offsets {name} --set FILE` "
                f"and `moldau connector resume {name}`. To write everything again, use --reset"
            )
        return (
            f"{name} has written records that its topics no longer have ({', '.join(listed[:_LISTED_MAX])}{more}), "
            "probably after a restore from a backup. It would skip or repeat records. To continue at the offsets of "
            f"the group {self._group}, run `moldau connector stop {name}`, `moldau connector offsets {name} --output "
            f"json > FILE`, `moldau connector offsets {name} --set FILE` and `moldau connector resume {name}`. If "
            "FILE lacks a partition, add it with offset 0. To write everything again, use --reset"
        )
