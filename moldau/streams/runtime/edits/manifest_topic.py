"""Reads and writes the compacted topic `APP-program-manifest`, which describes a deployed stream program.

    Key             Value
    "manifest"      A `Manifest` as JSON. A large one is compressed with gzip.
    "route:TOPIC"   Empty. The key records that the program has chosen the undeclared output TOPIC at run time.
    "producer:ID"   The history numbers for which this producer id belongs to the program. Empty means all.
    "columns:TOPIC" The pinned columns of the captured table in TOPIC, as the JSON of `CapturedColumns`.
    "idle"          A hash of the program's offsets and end offsets when it was last idle; see `promotions`.

A history number is a leader epoch divided by `HISTORY_GAP`. It rises after a restore from a backup or a failover to a
mirror. It is stored because another producer can get the same id after a failover.
"""

from __future__ import annotations

import gzip
import logging
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import chain

import msgspec
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.transactions import transaction, transactions
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, is_authorization_error, missing_permissions
from moldau.client.errors import error_text
from moldau.client.producer.small_topics import append_records
from moldau.core.base.errors import ConfigError, ErrorCode, MoldauError
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.mirrors import HISTORY_GAP
from moldau.streams.editing.manifest import Manifest, decode_manifest, manifest_topic

logger = logging.getLogger("moldau.streams")

MANIFEST_KEY = b"manifest"
_ROUTE = b"route:"
_PRODUCER = b"producer:"
_COLUMNS = b"columns:"
_IDLE = b"idle"
_TIMEOUT_S = 30.0
_PLAIN_BYTES_MAX = 900_000  # a little below the default limit for a record
_GZIP_MAGIC = b"\x1f\x8b"


class ManifestTopic:
    """Stores a program's manifest, its producer ids, and the undeclared topics that its `route` steps have chosen.

    A program without access to the manifest topic runs without it, as earlier releases did.
    """

    def __init__(self, app: str, connection: Connection, cluster: Admin) -> None:
        self.name = manifest_topic(app)
        self.right = RequiredAcl("read,write,create", TOPIC, self.name, f"{app}-")
        self.routes: set[str] = set()  # The output topics that the program has chosen at run time. `read` loads them.
        # Maps each producer id to the history numbers (leader epoch // HISTORY_GAP) for which the id is valid.
        self.producers: dict[int, set[int]] = {}
        self.idle_digest: bytes | None = None
        self.pinned_columns: dict[str, bytes | None] = {}  # by topic
        self._own_ids = re.compile(rf"{re.escape(app)}-(rebuild|[0-9a-f-]{{36}})")
        self._connection = connection
        self._cluster = cluster
        self._warnings = LogLimiter(logger)

    def read(self) -> Manifest | None:
        """Return the stored manifest, if any, and update `routes`, `producers`, `pinned_columns` and `idle_digest`.

        Raise ConfigError if the manifest is invalid.
        """
        if not self._cluster.partition_counts([self.name]) or missing_permissions(self._connection, [self.right]):
            return None
        manifest = None
        with BulkReader(self._connection, max_wait_ms=10) as reader:
            for _, record in reader.whole_topic(self.name, _TIMEOUT_S, with_open=True):
                if record.key == MANIFEST_KEY:
                    manifest = record.value
                elif record.key is not None and record.key.startswith(_ROUTE):
                    self.routes.add(record.key.removeprefix(_ROUTE).decode())
                elif record.key is not None and record.key.startswith(_PRODUCER):
                    histories = set(map(int, (record.value or b"").split()))
                    self.producers[int(record.key.removeprefix(_PRODUCER))] = histories
                elif record.key is not None and record.key.startswith(_COLUMNS):
                    self.pinned_columns[record.key.removeprefix(_COLUMNS).decode()] = record.value
                elif record.key == _IDLE:
                    self.idle_digest = record.value
        return None if manifest is None else self._decoded(manifest)

    def history(self) -> list[Manifest] | None:
        """Return every manifest that was ever stored, oldest first, or None if one may be missing.

        A gap in the offsets before a manifest may be an earlier manifest that compaction has removed.
        """
        manifests = []
        with BulkReader(self._connection, max_wait_ms=10) as reader:
            for number, (_, record) in enumerate(reader.whole_topic(self.name, _TIMEOUT_S, with_open=True)):
                if record.key == MANIFEST_KEY:
                    if record.offset != number or record.value is None:
                        return None
                    manifests.append(record.value)
        return list(map(self._decoded, manifests))

    def _decoded(self, manifest: bytes) -> Manifest:
        """Decode the value of a manifest's record. Raise ConfigError if it is invalid."""
        if manifest.startswith(_GZIP_MAGIC):
            manifest = gzip.decompress(manifest)
        try:
            return decode_manifest(manifest)
        except msgspec.DecodeError as error:
            raise ConfigError(f"topic {self.name} has no valid manifest ({error}): delete that topic") from None

    def save(self, manifest: Manifest, *, is_vital: bool) -> None:
        self._put([(MANIFEST_KEY, encode_manifest(manifest))], is_vital=is_vital)

    def save_idle_digest(self, digest: bytes) -> None:
        """Store the hash of the program's offsets and end offsets, if it has changed."""
        if digest != self.idle_digest:
            self._put([(_IDLE, digest)], is_vital=False)

    def pin_columns(self, columns: Mapping[str, bytes]) -> None:
        """Store the columns of captured tables, by topic. Without them, a migration could change the program."""
        if columns:
            self._put([(_COLUMNS + topic.encode(), pinned) for topic, pinned in columns.items()], is_vital=True)

    def is_own(self, batch: RecordBatch) -> bool:
        """Return whether a batch is from one of the program's recorded producers."""
        histories = self.producers.get(batch.producer_id) if batch.is_transactional else None
        return histories is not None and (not histories or batch.epoch // HISTORY_GAP in histories)

    def add_route(self, topic: str) -> None:
        """Record an output topic of a `route` step, so that a rebuild can delete outdated rows from it.

        Call this before the first write to the topic.
        """
        if topic not in self.routes:
            self._put([(_ROUTE + topic.encode(), b"")], is_vital=False)
            self.routes.add(topic)

    def record_producer(self, transactional_id: str, outputs: Collection[str]) -> None:
        """Store a producer's id before its first write. A rebuild uses the id to recognize the program's records.

        The id counts as the program's own only until the topics in `outputs` are restored from a backup or fail over to
        a mirror. After that, another producer could get the same id. If `outputs` is empty, there is no such limit.
        """
        # Old brokers, such as Kafka 2, cannot report the producer id. A rebuild then finds the id in the changelogs.
        with suppress(MoldauError), BulkReader(self._connection) as reader:
            producer_id = transaction(self._connection, transactional_id).producer_id
            epochs = (reader.leader_epochs(topic) if self._cluster.has_topic(topic) else {0} for topic in outputs)
            histories = {epoch // HISTORY_GAP for epoch in chain.from_iterable(epochs)}
            if (known := self.producers.get(producer_id)) is not None:
                histories = histories | known if histories and known else set()
            if histories != known:
                value = " ".join(map(str, sorted(histories))).encode()
                self._put([(_PRODUCER + b"%d" % producer_id, value)], is_vital=False)
                self.producers[producer_id] = histories

    def listed_producers(self) -> set[int]:
        """Return the program's producers that the cluster still knows."""
        with suppress(MoldauError):
            listings = transactions(self._connection)
            return {listed.producer_id for listed in listings if self._own_ids.fullmatch(listed.transactional_id)}
        return set()

    def add_producers(self, producer_ids: set[int]) -> None:
        """Record in the manifest topic that these producer ids belong to the stream program."""
        if new := producer_ids - self.producers.keys():
            self._put([(_PRODUCER + b"%d" % producer_id, b"") for producer_id in sorted(new)], is_vital=False)
            self.producers |= {producer_id: set() for producer_id in new}

    def _put(self, records: list[tuple[bytes, bytes]], *, is_vital: bool) -> None:
        """Append records to the manifest topic. If access is denied and `is_vital` is false, only log a warning."""
        try:
            append_records(self._connection, self._cluster, self.name, records, {"cleanup.policy": "compact"})
        except KafkaException as error:
            if is_vital or not (is_authorization_error(error) or error.args[0].code() == ErrorCode.POLICY_VIOLATION):
                raise
            text = "edits of this program are not detected, because it cannot write topic %s: %s"
            self._warnings.warn(text, self.name, error_text(error))


def encode_manifest(manifest: Manifest) -> bytes:
    """Return a manifest as a record value. With hundreds of views, it fits into a record only if compressed."""
    text = msgspec.json.encode(manifest)
    return text if len(text) <= _PLAIN_BYTES_MAX else gzip.compress(text)
