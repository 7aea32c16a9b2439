"""Records what `moldau apply` creates, so that `--prune` deletes nothing else.

The ledger is a compacted topic, so every machine sees it and it works on any Kafka cluster. The resources themselves
cannot be labelled, because topics reject unknown configs, and users and ACLs have no configs. Anyone who can write to
the ledger topic controls what is pruned, so each named set of files (`--set`) has its own topic.

    topic  _moldau-applied-SET (_moldau-applied for the default set), one partition, cleanup.policy=compact
    key    ["default","topic","orders",""]    the set of files, and the item
    value  {"id":"V797..."}                   null if the item was deleted

The id prevents pruning a resource that somebody else has recreated. The entries for a topic and its configs contain the
topic's id. The entries for a tenant, its settings and the topics shared with it contain the tenant's id. The entries
for users, ACLs and quotas contain the ids of the tenants that they belong to.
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
from moldau.client.errors import NotFound, Unreachable, suppress_codes

NAME = "_moldau-applied"
DEFAULT_SET = "default"
READ_S = 60.0
SHARED = (
    f"Anyone who may write to {NAME} controls what --prune deletes for all sets in that topic. If teams share this "
    "cluster, use --set NAME instead: each named set gets its own topic"
)


def topic_of(name: str) -> str:
    """Return the ledger topic of a set of files. `name` is the name of the set.

    If `name` is too long or has unsuitable characters, it is altered, and a hash is appended to keep the topic name
    unique.
    """
    if name == DEFAULT_SET:
        return NAME
    plain = re.sub(r"[^A-Za-z0-9-]", "-", name)[:200]
    if plain != name:
        plain += "." + hashlib.sha256(name.encode(errors="surrogateescape")).hexdigest()[:12]
    return f"{NAME}-{plain}"


class Ledger:
    """The record of what `moldau apply` created for one set of files. `made` maps those items to their ids."""

    def __init__(self, connection: Connection, cluster: Admin, name: str) -> None:
        self._connection = connection
        self._cluster = cluster
        self._set = name
        self._exists = False
        self._producer: Producer | None = None
        self.made: dict[ItemKey, str] = {}

    @cached_property
    def topic(self) -> str:
        """The name of the ledger topic, which lists the items that this set of files has created.

        A named set normally has its own topic. If that topic is missing or hidden from the user, the default set's
        topic is used in two cases: Moldau 0.2 has already stored this set's items in the default topic, or the user has
        access only to the default set's topic. The lookup can raise Unreachable or KafkaException.
        """
        dedicated = topic_of(self._set)
        if dedicated == NAME or self._is_visible(dedicated):
            return dedicated
        writable = [topic for topic in (dedicated, NAME) if self._is_allowed(topic, "write,create")]
        if len(writable) == 1:
            # Use the only topic that the user may write. ACLs from an earlier release allow only the default ledger
            # topic.
            return writable[0]
        if not self._is_allowed(dedicated, "describe") and self._is_allowed(NAME, "describe"):
            return NAME  # a read-only user who can see only the default ledger topic
        if not self._is_visible(NAME) or not self._is_allowed(NAME, "read"):
            return dedicated
        self._read(NAME)
        has_records = bool(self.made)
        self.made = {}
        return NAME if has_records else dedicated

    def _right(self, operations: str, optional: str) -> RequiredAcl:
        """Return the ACL required for the given operations on the ledger topic.

        The result includes a warning if the topic is shared.
        """
        return RequiredAcl(
            operations, TOPIC, self.topic, optional=optional, warning=SHARED if self.topic == NAME else ""
        )

    def _is_allowed(self, topic: str, operations: str) -> bool:
        return not missing_permissions(self._connection, [RequiredAcl(operations, TOPIC, topic)])

    def _is_visible(self, topic: str) -> bool:
        with suppress_codes(KafkaException, CODES[TOPIC]):
            return self._cluster.has_topic(topic)
        return False

    def load(self) -> None:
        """Load the created items from the ledger topic, if it exists.

        Raise Unreachable, KafkaError or KafkaException if it cannot be read.
        """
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
        """Load the topic that lists the resources created by `moldau apply`."""
        with BulkReader(self._connection) as reader:
            for _, record in reader.whole_topic(topic, READ_S):
                self._take(record.key, record.value)

    def _take(self, key: bytes | None, value: bytes | None) -> None:
        """Update the list of created items from one record of the ledger topic.

        Ignore a record that belongs to another set of files, or that has an unknown format.
        """
        try:
            set_name, kind, name, part = msgspec.json.decode(key or b"", type=tuple[str, str, str, str])
            content = None if value is None else msgspec.json.decode(value, type=dict[str, str] | None)
        except msgspec.MsgspecError:
            return  # not a ledger record
        if set_name != self._set:
            return
        if content is None:
            self.made.pop(ItemKey(kind, name, part), None)
        else:
            self.made[ItemKey(kind, name, part)] = content.get("id", "")

    def record(self, changes: Mapping[ItemKey, str | None]) -> None:
        """Write changes to the ledger topic, and raise if they are not acknowledged.

        `changes` maps a created item to its id, which may be empty, and a deleted item to None.
        """
        if not changes:
            return
        self.prepare()
        failures: list[KafkaException] = []
        if self._producer is None:
            # Idempotence is off, because librdkafka needs up to a second to set it up and duplicates are harmless here.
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
            raise Unreachable(f"the changes were made but not recorded for --prune: writing to {self.topic} timed out")
        if failures:
            raise failures[0]

    def prepare(self) -> None:
        """Create the ledger topic if it is missing. Raise KafkaException if the user may not write it."""
        if self._exists:
            return
        require_permissions(self._connection, [self._right("write,create", optional="read")])
        if not self._cluster.has_topic(self.topic):
            self._cluster.create_replicated_topic(self.topic, 1, -1, {"cleanup.policy": "compact"})
            self._cluster.new_topics([self.topic])
        self._exists = True
