"""Manages the signing key for queries between a program's processes.

The key is used only if the HTTP listeners require logins. Any member of the group can advertise any address, so a
forwarded query must not carry a password. Instead it carries a signature, which is valid only for one path and one
receiving member. Kafka Connect's workers do the same (KIP-507).

The key is stored in the topic `APP-query-key`, which has one partition. The topic is compacted, because a tenant's
limits may forbid unlimited retention. A record's value is a signing key of 32 random bytes. Its Kafka key is random
too, so compaction never removes the record. All processes use the first record, so they agree even if several write at
once.
"""

from __future__ import annotations

import hmac
import secrets
import time
from threading import Lock

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import Unreachable
from moldau.core.base.errors import MoldauError
from moldau.streams.runtime.internal_topics import ensure_topic, key_topic
from moldau.worker.rest import RestError

KEY_BYTES = 32
_KNOWN_S = 60.0  # how long the key is cached; deleting the topic rotates the key within this time
_CONFIGS = {"cleanup.policy": "compact"}


class QueryKey:
    """Signs and verifies the queries between a program's processes. It is thread-safe.

    The signing key is read from its topic on first use. It is created when a process first forwards a query. The
    methods raise RestError (503) if the topic is not accessible.
    """

    def __init__(self, connection: Connection, app: str) -> None:
        self._connection = connection
        self._topic = key_topic(app)
        self._lock = Lock()
        self._key = b""
        self._known_until_s = 0.0

    def sign(self, member: str, path: str) -> str:
        return _signature(self._current(create=True), member, path)

    def is_valid(self, signature: str, member: str, path: str) -> bool:
        key = self._current(create=False) if signature else b""
        return bool(key) and hmac.compare_digest(signature.encode(), _signature(key, member, path).encode())

    def _current(self, *, create: bool) -> bytes:
        """Return the signing key from the cache, or from its topic if the cache has expired.

        With `create`, write a new key if the topic has none.
        """
        with self._lock:
            if not self._key or time.monotonic() > self._known_until_s:
                try:
                    self._key = self._read() or (self._create() if create else b"")
                except (MoldauError, KafkaException) as error:
                    raise RestError(
                        503, f"queries between processes need READ, WRITE and CREATE on topic {self._topic}: {error}"
                    ) from None
                self._known_until_s = time.monotonic() + _KNOWN_S
            return self._key

    def _read(self) -> bytes:
        """Return the first key in the topic, or empty bytes if there is none."""
        if not Admin(self._connection).has_topic(self._topic):
            return b""
        with BulkReader(self._connection) as reader:
            for partition, record in reader.whole_topic(self._topic, self._connection.timeout_s):
                if partition == 0 and record.value is not None and len(record.value) == KEY_BYTES:
                    return bytes(record.value)
        return b""

    def _create(self) -> bytes:
        """Write a random key, and return the topic's first key, which another process may have written."""
        cluster = Admin(self._connection)
        ensure_topic(cluster, self._topic, 1, _CONFIGS)
        cluster.new_topics([self._topic])
        failures: list[object] = []
        producer = self._connection.producer({"acks": "all", "linger.ms": 0})
        key = secrets.token_bytes(KEY_BYTES)
        producer.produce(
            self._topic, key, secrets.token_hex(8), partition=0, on_delivery=lambda error, _: failures.append(error)
        )
        producer.flush(self._connection.timeout_s)
        if first := self._read():
            return first
        raise Unreachable(f"the key was not stored: {next(filter(None, failures), 'timed out')}")


def _signature(key: bytes, member: str, path: str) -> str:
    return hmac.new(key, f"{member}\n{path}".encode(), "sha256").hexdigest()
