"""`apply` records what it creates, so that `--prune` deletes nothing else.

`--prune` deletes topics, topic and group settings, users, ACLs, quotas, connectors, shares, tenants and their limits.
It rejects an empty file, which is often the output of a failed command.

The records are in the topic `_moldau-applied`, or in `_moldau-applied-NAME` with `--set NAME`. `apply` needs the rights
`read,write,create` on that topic. Anyone who can write to it decides what `--prune` deletes, so give each team access
only to the topic of its own set.

While its own topic does not exist, a named set uses `_moldau-applied` in two cases: version 0.2 stored the set there,
or the user has access only to that topic. To move the set, create its compacted topic with one partition, and copy the
records whose key starts with the set's name. Without that copy, `--prune` no longer deletes the older resources.

Implementation:
It is a compacted topic, so every machine sees it and it works on any Kafka. Labels would not: topics accept no unknown
configs, and users and ACLs have none.

    topic  _moldau-applied-SET (_moldau-applied for the default set), one partition, cleanup.policy=compact
    key    ["default","topic","orders",""]        the set of files, and the item
    value  {"id":"V797..."}                       the topic's id, also for its configs: a topic that somebody else
                                                  recreated is not ours
                                                  likewise a tenant's id, for its settings and the shares it reads
                                                  for users, ACLs and quotas: the ids of the tenants that they name
                                                  null: the item was deleted
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from functools import cached_property

import msgspec
from confluent_kafka import KafkaException, Producer

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.declarative.items import ItemKey
from moldau.client.diagnostics.permission_check import (
    CODES,
    TOPIC,
    RequiredAcl,
    missing_permissions,
    require_permissions,
)
from moldau.client.errors import NotFound, Unreachable

NAME = "_moldau-applied"
DEFAULT_SET = "default"
READ_S = 60.0
SHARED = (
    f"Whoever may write {NAME} decides what --prune deletes for every set there: if teams share this cluster, "
    "use --set NAME instead, which has its own topic"
)


def topic_of(name: str) -> str:
    """The topic of a set. Names with other characters get a hash, so that no two sets have colliding topics."""
    if name == DEFAULT_SET:
        return NAME
    plain = re.sub(r"[^A-Za-z0-9-]", "-", name)[:200]
    if plain != name:
        plain += "." + hashlib.sha256(name.encode(errors="surrogateescape")).hexdigest()[:12]
    return f"{NAME}-{plain}"


class Ledger:
    """The records of one set. `made`: the created items, with their ids."""

    def __init__(self, connection: Connection, cluster: Admin, name: str) -> None:
        self._connection = connection
        self._cluster = cluster
        self._set = name
        self._exists = False
        self._producer: Producer | None = None
        self.made: dict[ItemKey, str] = {}

    @cached_property
    def topic(self) -> str:
        """Where the set is stored. Raises Unreachable, KafkaException."""
        own = topic_of(self._set)
        if own == NAME or self._is_visible(own):
            return own
        writable = [topic for topic in (own, NAME) if self._is_allowed(topic, "write,create")]
        if len(writable) == 1:
            return writable[0]  # NAME for a user who has only the rights that earlier releases needed
        if not self._is_allowed(own, "describe") and self._is_allowed(NAME, "describe"):
            return NAME  # the same for a user who only runs `diff`
        if not self._is_visible(NAME) or not self._is_allowed(NAME, "read"):
            return own
        self._read(NAME)
        has_records, self.made = bool(self.made), {}
        return NAME if has_records else own

    def _right(self, operations: str, optional: str) -> RequiredAcl:
        return RequiredAcl(
            operations, TOPIC, self.topic, optional=optional, warning=SHARED if self.topic == NAME else ""
        )

    def _is_allowed(self, topic: str, operations: str) -> bool:
        return not missing_permissions(self._connection, [RequiredAcl(operations, TOPIC, topic)])

    def _is_visible(self, topic: str) -> bool:
        try:
            return self._cluster.has_topic(topic)
        except KafkaException as error:
            if error.args[0].code() != CODES[TOPIC]:
                raise
            return False

    def load(self) -> None:
        """Read the topic, if it exists. Raises Unreachable, KafkaError, KafkaException."""
        needed = [self._right("read", optional="write,create")]
        try:
            self._cluster.topics([self.topic])
        except NotFound:
            return
        except KafkaException:
            require_permissions(self._connection, needed)
            raise
        require_permissions(self._connection, needed)
        self._read(self.topic)

    def _read(self, topic: str) -> None:
        with BulkReader(self._connection) as reader:
            for _, record in reader.whole_topic(topic, READ_S):
                self._take(record.key, record.value)

    def _take(self, key: bytes | None, value: bytes | None) -> None:
        try:
            own, kind, name, part = msgspec.json.decode(key or b"", type=tuple[str, str, str, str])
            content = None if value is None else msgspec.json.decode(value, type=dict[str, str] | None)
        except msgspec.MsgspecError:
            return  # not a ledger record
        if own != self._set:
            return
        if content is None:
            self.made.pop(ItemKey(kind, name, part), None)
        else:
            self.made[ItemKey(kind, name, part)] = content.get("id", "")

    def record(self, changes: Mapping[ItemKey, str | None]) -> None:
        """Record created items (with their id, or empty) and deleted ones (None). Raises KafkaException."""
        if not changes:
            return
        self.prepare()
        failures: list[KafkaException] = []
        if self._producer is None:
            # Not idempotent: librdkafka takes up to a second to initialize that, and duplicates are harmless.
            self._producer = self._connection.producer({"acks": "all", "linger.ms": 0})
        for key, id in changes.items():
            value = None if id is None else msgspec.json.encode({"id": id} if id else {})
            self._producer.produce(
                self.topic,
                value,
                msgspec.json.encode([self._set, *key]),
                partition=0,
                on_delivery=lambda error, _: failures.append(KafkaException(error)) if error else None,
            )
        if self._producer.flush(self._connection.timeout_s):
            raise Unreachable(f"{self.topic} did not acknowledge the records: the changes were made but not recorded")
        if failures:
            raise failures[0]

    def prepare(self) -> None:
        """Create the topic if it is missing. Raises KafkaException."""
        if self._exists:
            return
        require_permissions(self._connection, [self._right("write,create", optional="read")])
        if not self._cluster.has_topic(self.topic):
            self._cluster.create_replicated_topic(self.topic, 1, -1, {"cleanup.policy": "compact"})
            self._cluster.new_topics([self.topic])
        self._exists = True
