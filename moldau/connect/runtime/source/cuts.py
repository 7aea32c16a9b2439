"""Prepares a capture connector's cut topic, and computes the cut of each commit. See `moldau.client.cuts.format`."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from functools import partial

from confluent_kafka import KafkaError as ClientError
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import mirrored_among
from moldau.client.admin.metadata import topic_metadata
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.cuts.format import Cut, TopicEnds, encode_cut
from moldau.client.cuts.search import CutSearch
from moldau.client.errors import error_text
from moldau.client.model import LATEST, PartitionKey, is_authorized
from moldau.client.net.authentication import can_log_in
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.base.ids import uuid_text
from moldau.security.acl import AclOperation

# A program whose cuts have expired stays correct. It takes all records before the oldest cut as one transaction.
_TOPIC_CONFIGS = {
    "cleanup.policy": "delete",
    "retention.ms": str(7 * 24 * 3_600_000),
    "retention.bytes": str(64 << 20),
    "segment.bytes": str(16 << 20),
}
_REFRESH_S = 30.0  # how often to look for topics that were deleted, recreated or written by others
_OUTAGES = (ClientError._TIMED_OUT, ClientError._TRANSPORT, ClientError.REQUEST_TIMED_OUT)
_MISSING = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def prepare_cut_topic(connection: Connection, topic: str, replicas: int) -> str:
    """Create a cut topic if it is missing. Return why the connector cannot use it, or "" if it can.

    An outage is raised instead, because it must not cost the readers their guarantee.
    """
    if not can_log_in(connection.settings):
        return "they are not supported with this login mechanism"
    needs_rights = f"it needs read,write,create on topic {topic} (the role option --cuts PREFIX), and then a restart"
    with BrokerPool(connection) as brokers:
        (metadata,) = topic_metadata(brokers, [topic]).topics
        if metadata.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            return needs_rights
        operations = metadata.topic_authorized_operations
        if not (is_authorized(operations, AclOperation.READ) and is_authorized(operations, AclOperation.WRITE)):
            return needs_rights
        if metadata.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            return f"topic {topic} is a read-only mirror" if mirrored_among(brokers, [topic]) else ""
    try:
        cluster = Admin(connection)
        cluster.create_unless_exists(topic, 1, replicas, _TOPIC_CONFIGS)
    except KafkaException as error:
        if error.args[0].code() in _OUTAGES:
            raise
        return f"topic {topic} cannot be created: {error_text(error)}"
    cluster.new_topics([topic])
    return ""


class CutTracker:
    """Tracks the end offsets of a connector's topics during one run. Its methods may raise MoldauError."""

    def __init__(self, connection: Connection, topic: str, captured: Collection[str]) -> None:
        """Prepare to write cuts to `topic`. `captured` are the topics that the connector is expected to write."""
        self.topic = topic
        self.written: set[str] = set()  # the topics that got records since the last cut; the caller adds to it
        self.was_whole: bool | None = None  # whether this run's last cut was whole; None before its first cut
        self.is_rereading = False  # the next cut's `rereading`; the caller sets it
        self._was_rereading = False
        self._connection = connection
        self._captured = captured
        self._reader = BulkReader(connection)
        self._topics: dict[str, TopicEnds] = {}
        self._refresh_due_s = 0.0

    def close(self) -> None:
        self._reader.close()

    def resume(self, *, knows_all_topics: bool) -> None:
        """Continue from the previous run's last cut.

        That cut is the only record of the topics that a transform chose by content. Without such transforms, the topics
        of tables that are no longer captured are left out, so that another connector can take them over.
        """
        with closing(CutSearch(self._connection, self.topic)) as search:
            newest = retry_while(KafkaError, search.newest, self._connection.timeout_s)
        if newest is None:
            return
        self._topics = newest.cut.topics
        if knows_all_topics and newest.cut.whole:
            self._topics = {topic: ends for topic, ends in self._topics.items() if topic in self._captured}

    def is_outdated(self, *, is_whole: bool) -> bool:
        """Return whether the next commit needs a cut."""
        return bool(self.written) or is_whole != self.was_whole or self.is_rereading != self._was_rereading

    def next_cut(self, acknowledged: Mapping[PartitionKey, int] | None, *, is_whole: bool) -> bytes:
        """Return the encoded cut of the open Kafka transaction, whose records must all be acknowledged.

        `acknowledged` has the offset after the transaction's last record in each partition. If the producer does not
        report these offsets, it is None, and the brokers are asked.
        """
        if time.monotonic() >= self._refresh_due_s:
            with suppress(MoldauError):  # an offline partition must not stop the capture of other tables
                self._describe({*self._captured, *self._topics})
            self._refresh_due_s = time.monotonic() + _REFRESH_S
        unknown = self.written - self._topics.keys()
        if acknowledged is None:
            try:
                self._look_up_ends(self.written - unknown)
            except MoldauError:  # a leader has changed, or an idle connection was closed
                unknown = self.written
        if unknown:
            retry_while(MoldauError, partial(self._describe, unknown), self._connection.timeout_s)
        for (topic, partition), offset in (acknowledged or {}).items():
            if topic in self.written:
                # Include the commit marker, so that the cut has the offsets that a reader commits there.
                self._set_end((topic, partition), offset + 1)
        self.written = set()
        self.was_whole = is_whole
        self._was_rereading = self.is_rereading
        return encode_cut(Cut(is_whole, self._topics, self.is_rereading))

    def _set_end(self, key: PartitionKey, offset: int) -> None:
        topic, partition = key
        ends = self._topics[topic].ends
        ends += [0] * (partition + 1 - len(ends))  # partitions may have been added
        ends[partition] = offset

    def _look_up_ends(self, topics: Collection[str]) -> None:
        """Update the end offsets of known topics, with one request to each leader."""
        partitions = [(topic, number) for topic in topics for number in range(len(self._topics[topic].ends))]
        for key, offset in self._reader.offsets(partitions, LATEST, with_open=True, refresh=False).items():
            self._set_end(key, offset)

    def _describe(self, topics: Collection[str]) -> None:
        """Look up the ids, partitions and end offsets of topics, and forget those that do not exist."""
        with BrokerPool(self._connection) as brokers:
            described = topic_metadata(brokers, sorted(topics)).topics
        existing = {}
        for metadata in described:
            topic = metadata.name or ""
            if metadata.partitions:
                existing[topic] = metadata
            elif topic in self.written:
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"the partitions of topic {topic} are not known yet")
            elif metadata.error_code in _MISSING:
                self._topics.pop(topic, None)
        partitions = [(topic, number) for topic in existing for number in range(len(existing[topic].partitions))]
        offsets = self._reader.offsets(partitions, LATEST, with_open=True)
        for topic, metadata in existing.items():
            ends = [offsets[topic, number] for number in range(len(metadata.partitions))]
            self._topics[topic] = TopicEnds(uuid_text(metadata.topic_id), ends)
