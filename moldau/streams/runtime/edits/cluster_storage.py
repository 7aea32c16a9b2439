"""Implements `ProgramStorage` on a program's topics and offsets in a cluster."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby

import numpy as np
from confluent_kafka import KafkaException, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition
from moldau.client.consumer.position_check import forced_epochs
from moldau.client.diagnostics.permission_check import (
    TOPIC,
    RequiredAcl,
    is_authorization_error,
    missing_permissions,
    require_permissions,
)
from moldau.client.errors import ReadStalled, error_text
from moldau.client.model import EARLIEST, LATEST
from moldau.client.producer.batch_limit import batch_settings
from moldau.client.producer.small_topics import append_records, ensure_small_topic
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.batch import RecordBatch
from moldau.serialization.changes.incomplete_topics import find_loss
from moldau.streams.columnar.records import columns
from moldau.streams.dsl.topology import ANY_TOPIC
from moldau.streams.editing.errors import REBUILD, RebuildInterrupted
from moldau.streams.editing.manifest import Manifest
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.editing.storage import Chunk, TaskProgress, TopicExtent, Write, whole_topic
from moldau.streams.engine.engine import Partition
from moldau.streams.engine.topic_formats import SchemaIds
from moldau.streams.errors import Unwritable
from moldau.streams.runtime import offset_metadata
from moldau.streams.runtime.edits.group_lock import GroupLock
from moldau.streams.runtime.edits.manifest_topic import MANIFEST_KEY, ManifestTopic, encode_manifest
from moldau.streams.runtime.edits.promotions import idle_digest
from moldau.streams.runtime.input_partitions import keyed_topics
from moldau.streams.runtime.internal_topics import planned_partitions, prepare_topics, topic_ids
from moldau.streams.runtime.state_restorer import pieces
from moldau.streams.runtime.view_declarations import publish_views
from moldau.streams.runtime.worker_context import ProgramContext
from moldau.streams.runtime.writing.rejected_records import RejectedRecords
from moldau.streams.runtime.writing.transaction_timeout import TransactionTimeout
from moldau.streams.runtime.writing.transactional_writer import TransactionalWriter
from moldau.streams.state.size_limit import SizeLimit

logger = logging.getLogger("moldau.streams")

# The settings of the checkpoint topic. Retention eventually deletes an abandoned checkpoint.
_CHECKPOINTS = {"cleanup.policy": "delete", "segment.bytes": str(50 << 20)}
_CHUNK_RECORDS = 1 << 14
_READ_S = 0.1
_STALLED_S = 60.0
_TRANSACTION_BYTES = 4 << 20
_RECORD_BYTES = 100  # the estimated overhead per record, in addition to its key and value


class ClusterStorage:
    """Reads and writes a program's topics, offsets and manifest in a cluster."""

    def __init__(self, program: ProgramContext, cluster: Admin) -> None:
        self._plan = program.plan
        self._connection = program.connection
        self._cluster = cluster
        self._stopping = program.stopping
        self._registry = program.registry
        self._origins = program.origins
        self.manifests = ManifestTopic(self._plan.app, self._connection, cluster)
        self._lock = GroupLock(program, cluster)
        self._graph = ProgramGraph(self._plan)
        self._is_exclusive = False
        self._may_checkpoint = True
        # Whether the internal topics were already scanned for this program's earlier producer ids. The scan runs at
        # most once; see `_is_own`.
        self._has_searched = False
        self.replaced: Collection[str] = ()
        self._writer: TransactionalWriter | None = None
        self._uncommitted: list[Write] = []
        self._uncommitted_bytes = 0

    def manifest(self) -> Manifest | None:
        return self.manifests.read()

    def save(self, manifest: Manifest) -> None:
        if self._is_exclusive:
            self._lock.check()
        self.manifests.save(manifest, is_vital=self._is_exclusive)

    def manifest_history(self) -> list[Manifest] | None:
        return self.manifests.history()

    def pinned_topics(self) -> set[str]:
        return set(self.manifests.pinned_columns)

    def routed_topics(self) -> set[str]:
        return self.manifests.routes

    def progress(self, *, stable: bool = False) -> dict[Partition, TaskProgress]:
        return {place: offset_metadata.task_progress(*entry) for place, entry in self._committed(stable=stable).items()}

    def forced_epoch(self) -> int:
        # Output topics that are chosen at run time cannot be listed here. Check the input topics instead, on the
        # assumption that all topics failed over to the mirror together.
        topics = {*self._plan.written_topics, *(self._plan.sources if ANY_TOPIC in self._graph.sinks else ())}
        return max(forced_epochs(self._connection, topics).values(), default=0)

    def is_consistent_after(self, forced_epoch: int) -> bool:
        """Return whether the program's topics and offsets are consistent after a forced failover to a mirror.

        Return True if the program has committed since the failover. Also return True if the mirror's copy matches the
        hash of offsets that the program stored when it was last idle.
        """
        if any(offset_metadata.stored_forced_epoch(text) >= forced_epoch for _, text in self._committed().values()):
            return True
        digest = idle_digest(self._connection, self._cluster, self._plan, self.manifests.routes, forced_epoch)
        return digest == self.manifests.idle_digest

    def skip_purged_records(self) -> None:
        """Advance the offsets of the repartition topics to their first records. The program must be stopped.

        This is needed after a failover to a mirror. The program commits offsets and then deletes the consumed records.
        The mirror may have copied the deletion but not the commit, which leaves the offsets before the start of the
        log.
        """
        committed = self._committed()
        for topic in {stage.repartition for stage in self._plan.stages} - {""}:
            for place, held in whole_topic(self, topic).items():
                if place in committed and committed[place][0] < held.start:
                    self._cluster.commit(self._plan.app, {place: held.start}, {place: committed[place][1]})

    def topic_id(self, topic: str) -> str:
        return self._cluster.topics([topic])[0].id if self.existing([topic]) else ""

    def has_records(self, topic: str) -> bool:
        with BulkReader(self._connection, max_wait_ms=10) as reader:
            return next(reader.whole_topic(topic, _STALLED_S), None) is not None

    def existing(self, topics: Collection[str]) -> set[str]:
        return set(self._cluster.partition_counts(topics)) if topics else set()

    def extent(self, topic: str) -> TopicExtent:
        """Return a topic's id and offset ranges. A topic that does not exist has no partitions."""
        if not self._cluster.has_topic(topic):
            return TopicExtent("", [])
        (details,) = self._cluster.topics([topic])
        with BulkReader(self._connection) as reader:
            starts = reader.offsets(details.keys, EARLIEST)
            ends = reader.offsets(details.keys, LATEST, with_open=True)
        return TopicExtent(details.id, [range(starts[place], ends[place]) for place in sorted(details.keys)])

    def is_only_compacted(self, topic: str) -> bool | None:
        try:
            configs = self._cluster.topic_configs(topic)
        except KafkaException as error:
            if not is_authorization_error(error):
                raise
            return None
        return any((config.name, config.value) == ("cleanup.policy", "compact") for config in configs)

    def has_whole_snapshot(self, topic: str) -> bool:
        return find_loss(self._connection, topic) is None

    def read(self, ranges: Mapping[Partition, range], *, transactional: bool = False) -> Iterator[Chunk]:
        for part in self._fetch(ranges):
            batches = [batch for batch in part.batches if batch.is_transactional or not transactional]
            yield _chunk(part._replace(batches=batches), ranges[part[:2]].stop)

    def read_output(self, topic: str) -> Iterator[tuple[Chunk, bool]]:
        """Yield an output topic's records in chunks, each with whether this program wrote it."""
        for part in self._fetch(ranges := whole_topic(self, topic)):
            for is_own, batches in groupby(part.batches, self._is_own):
                yield _chunk(part._replace(batches=list(batches)), ranges[part[:2]].stop), is_own

    def _is_own(self, batch: RecordBatch) -> bool:
        """Return whether one of the program's producers has written a batch.

        The manifest topic lists the program's producer ids. It lacks the ids that were used before Moldau 0.5 or before
        a reset of the program. To find those ids, the program's internal topics are read once.
        """
        if batch.is_transactional and batch.producer_id not in self.manifests.producers and not self._has_searched:
            self._has_searched, stored = True, self.manifest() or Manifest()
            topics = self.existing({*stored.topics, *stored.retired, *self._plan.internal_topics})
            parts = (part for topic in topics for part in self._fetch(whole_topic(self, topic)))
            writers = {written.producer_id for part in parts for written in part.batches if written.is_transactional}
            self.manifests.add_producers(writers | self.manifests.listed_producers())
        return self.manifests.is_own(batch)

    def _fetch(self, ranges: Mapping[Partition, range]) -> Iterator[FetchedPartition]:
        """Yield the records at these offsets in pieces. Raise ReadStalled if reading makes no progress."""
        ends = {place: offsets.stop for place, offsets in ranges.items() if offsets}
        with BulkReader(self._connection, max_bytes=4 << 20, partition_max_bytes=1 << 20, max_wait_ms=50) as reader:
            reader.finds_gaps = True
            reader.seek({place: ranges[place].start for place in ends})
            read_s = time.monotonic()
            while reader.forget_finished(ends):
                self.check_stop()
                if time.monotonic() - read_s > _STALLED_S:
                    raise ReadStalled(f"the rebuild cannot read: {reader.problem or 'a transaction is open'}")
                for part in (piece for fetched in reader.read(_READ_S) for piece in pieces(fetched, _CHUNK_RECORDS)):
                    if part.position < ends[part[:2]]:
                        yield part
                        read_s = time.monotonic()

    def replace_records(self, topic: str, records: Iterable[tuple[bytes, bytes]]) -> None:
        """Write a rebuild's checkpoint records to a topic, and delete the topic's earlier records."""
        try:
            if self._may_checkpoint:
                ensure_small_topic(self._cluster, topic, _CHECKPOINTS)
                self._origins.declare([topic])
                first = append_records(self._connection, self._cluster, topic, records, _CHECKPOINTS)
                self._cluster.delete_records({(topic, 0): first})
        except (KafkaException, MoldauError) as error:
            self._may_checkpoint = False
            logger.warning(
                "the rebuild takes no more checkpoints, because it cannot write %s: %s", topic, error_text(error)
            )

    def delete_topic(self, topic: str) -> None:
        if self.existing([topic]):
            self._cluster.delete_topic(topic)

    def is_running(self) -> bool:
        return self._lock.has_processes()

    def fetch_schemas(self, ids: SchemaIds) -> None:
        while not self._registry.admits(ids):
            self.check_stop()

    def check_stop(self) -> None:
        if self._stopping.is_requested:
            raise RebuildInterrupted

    def partition_counts(self, replaced: Collection[str]) -> dict[str, int]:
        return planned_partitions(self._cluster, self._plan, replaced)

    @contextmanager
    def exclusive(self, is_needed: Callable[[], bool], purpose: str) -> Iterator[None]:
        """Hold the lock that keeps the stream program's other processes from running."""
        with self._lock.held(is_needed, purpose):
            self._is_exclusive = True
            try:
                yield
            finally:
                self._is_exclusive = False
                if self._writer is not None:
                    self._writer.close(clean=False)

    def require_rights(self, outputs: Collection[str], replaced: Collection[str]) -> None:
        require_permissions(self._connection, self._rights(outputs, replaced))

    def has_rights(self, outputs: Collection[str], replaced: Collection[str]) -> bool:
        return not missing_permissions(self._connection, self._rights(outputs, replaced))

    def _rights(self, outputs: Collection[str], replaced: Collection[str]) -> list[RequiredAcl]:
        """Return the ACLs that a rebuild needs to correct `outputs` and to recreate the topics `replaced`."""
        rights = [RequiredAcl("read,write", TOPIC, topic) for topic in sorted(outputs)]
        rights += [RequiredAcl("create,delete", TOPIC, topic, f"{self._plan.app}-") for topic in replaced]
        return [self.manifests.right, *rights]

    def open_writer(self, topics: Collection[str]) -> None:
        """Open the transactional producer that writes a rebuild's results to these topics."""
        app = self._plan.app
        refusals = RejectedRecords()
        timeout = TransactionTimeout(self._connection.settings, stages=len(self._plan.stages))
        refusals.use_batch_settings(batch_settings(self._cluster, list(topics)))
        self._lock.check()
        self._origins.declare(topics)
        self._writer = TransactionalWriter(
            app, self._connection, f"{app}-rebuild", refusals, timeout, is_repeatable=False
        )
        self._writer.before_write = self._origins.before_write
        self._writer.open()
        self.record_producer(f"{app}-rebuild")

    def record_producer(self, transactional_id: str) -> None:
        """Register a producer in the manifest topic, as a writer of the program's table outputs."""
        outputs = [] if ANY_TOPIC in self._graph.sinks else self._graph.table_outputs
        self.manifests.record_producer(transactional_id, outputs)

    def replace_topics(self, topics: Collection[str]) -> None:
        """Delete these internal topics, and then create all missing topics of the program."""
        self.replaced = topics
        old = self._cluster.topics(sorted(names)) if (names := self.existing(topics)) else []
        for topic in old:
            self._lock.check()
            self._cluster.delete_topic(topic.name)
        size_limit = SizeLimit.from_settings(self._connection.settings)
        prepare_topics(self._cluster, self._plan, deleted=topics, message_bytes=size_limit.message_bytes)
        # Wait until the brokers report the new topic ids, which may be after the controller has responded.
        while old and {topic.id for topic in old}.intersection(topic_ids(self._cluster, self._plan).values()):
            self.check_stop()
            self._stopping.wait(_READ_S)

    def publish_views(self) -> None:
        publish_views(self._connection, self._cluster, self._plan.app, self._plan.views, self._plan.outputs)

    def write(self, record: Write) -> None:
        # Buffer the records instead of keeping a transaction open. A rebuild writes only the rows that have changed,
        # and finding the next one may take longer than the transaction timeout.
        self._uncommitted.append(record)
        key, value = record[1:3]
        self._uncommitted_bytes += _RECORD_BYTES + len(key or b"") + len(value or b"")
        if self._uncommitted_bytes >= _TRANSACTION_BYTES:
            self.check_stop()
            self._send().commit()

    def finish(self, manifest: Manifest, progress: Mapping[Partition, TaskProgress]) -> None:
        """Commit the buffered records, the manifest and the offsets in one transaction."""
        plan = self._plan
        counts = self.partition_counts(())
        keyed = {topic: counts[topic] for topic in keyed_topics(plan)}
        codec = offset_metadata.OffsetMetadataCodec(plan, topic_ids(self._cluster, plan), keyed)
        offsets = {place: stored for place, stored in self._committed().items() if place[0] not in self.replaced}
        for place, task in progress.items():
            offsets[place] = task.offset, codec.metadata(place[0], task.times, task.start, task.frontiers)
        sent = {topic: set(plan.sent_changelogs(topic)).intersection(self.replaced) for topic in plan.inputs}
        positions = [
            TopicPartition(
                *place, offset, metadata=offset_metadata.without_ids(metadata, self.replaced, sent[place[0]])
            )
            for place, (offset, metadata) in offsets.items()
            if place[0] in sent
        ]
        self._uncommitted.append((self.manifests.name, MANIFEST_KEY, encode_manifest(manifest), None, 0, None))
        writer = self._send()
        writer.send_offsets(positions, self._lock.consumer.consumer_group_metadata())
        writer.commit()

    def _send(self) -> TransactionalWriter:
        """Write the buffered records, and return the writer so that the caller can commit."""
        assert self._writer is not None
        self._lock.check()
        records = self._uncommitted
        self._uncommitted = []
        self._uncommitted_bytes = 0
        for record in records:
            try:
                self._writer.write(*record)
            except Unwritable as error:
                advice = f"Correct the program or raise message.max.bytes, and finish the rebuild with `{REBUILD}`"
                raise Unwritable(f"key {record[1]!r:.200}: {error}. {advice}") from None
        return self._writer

    def _committed(self, *, stable: bool = False) -> dict[Partition, tuple[int, str]]:
        return self._cluster.committed_with_metadata(self._plan.app, stable=stable or self._is_exclusive)


def _chunk(part: FetchedPartition, end: int) -> Chunk:
    """Return the fetched records before the offset `end`."""
    records = columns(part)
    if part.next_position > end and len(records):
        records = records.slice(0, int(np.searchsorted(records.offsets, end)))
    return Chunk(part[:2], records, min(part.next_position, end), part.first_gap is not None and part.first_gap < end)
