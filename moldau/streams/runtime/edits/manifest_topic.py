"""Reads and writes the compacted topic `APP-program-manifest`.

key  "manifest"       value  a `Manifest`, as JSON
key  "route:TOPIC"    value  empty: a route without declared topics has chosen this one
"""

from __future__ import annotations

import logging

import msgspec
from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, is_authorization_error, missing_permissions
from moldau.client.errors import error_text
from moldau.core.base.decoding import prepared
from moldau.core.base.errors import ConfigError, ErrorCode
from moldau.streams.editing.manifest import Manifest, manifest_topic
from moldau.streams.errors import WriteFailed

logger = logging.getLogger("moldau.streams")

MANIFEST_KEY = b"manifest"
_ROUTE = b"route:"
_TIMEOUT_S = 30.0


class ManifestTopic:
    """A program that may not use the topic runs without it, as earlier releases did."""

    def __init__(self, app: str, connection: Connection, cluster: Admin) -> None:
        self.name = manifest_topic(app)
        self.right = RequiredAcl("read,write,create", TOPIC, self.name, f"{app}-")
        self.routes: set[str] = set()  # as of the last `read`
        self._connection = connection
        self._cluster = cluster
        self._has_warned = False

    def read(self) -> Manifest | None:
        """Raises ConfigError if the topic holds an invalid manifest."""
        if not self._cluster.partition_counts([self.name]) or missing_permissions(self._connection, [self.right]):
            return None
        manifest = None
        with BulkReader(self._connection, max_wait_ms=10) as reader:
            for _, record in reader.whole_topic(self.name, _TIMEOUT_S, with_open=True):
                if record.key == MANIFEST_KEY:
                    manifest = record.value
                elif record.key is not None and record.key.startswith(_ROUTE):
                    self.routes.add(record.key.removeprefix(_ROUTE).decode())
        try:
            return None if manifest is None else msgspec.json.decode(manifest, type=prepared(Manifest))
        except msgspec.DecodeError as error:
            raise ConfigError(f"topic {self.name} has no valid manifest ({error}): delete that topic") from None

    def save(self, manifest: Manifest, *, is_vital: bool) -> None:
        self._put(MANIFEST_KEY, msgspec.json.encode(manifest), is_vital=is_vital)

    def add_route(self, topic: str) -> None:
        """Before the first record for it: a rebuild may have to delete the rows there."""
        if topic not in self.routes:
            self._put(_ROUTE + topic.encode(), b"", is_vital=False)
            self.routes.add(topic)

    def _put(self, key: bytes, value: bytes, *, is_vital: bool) -> None:
        try:
            if not self._cluster.has_topic(self.name):
                self._cluster.create_unless_exists(self.name, 1, -1, {"cleanup.policy": "compact"})
                self._cluster.new_topics([self.name])
            errors: list[KafkaError | None] = []
            producer = self._connection.producer({"acks": "all", "linger.ms": 0})
            producer.list_topics(self.name, _TIMEOUT_S)  # else the record waits a second for the leader
            producer.produce(self.name, value, key, 0, lambda error, _: errors.append(error))
            if producer.flush(_TIMEOUT_S):
                raise WriteFailed(f"{self.name}: the broker does not respond")
            if errors[0] is not None:
                raise KafkaException(errors[0])
        except KafkaException as error:
            if is_vital or not (is_authorization_error(error) or error.args[0].code() == ErrorCode.POLICY_VIOLATION):
                raise
            if not self._has_warned:
                self._has_warned = True
                text = "edits of this program are not detected, because it cannot write topic %s: %s"
                logger.warning(text, self.name, error_text(error))
