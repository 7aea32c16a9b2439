"""Reads the origins of topics from a cluster. `moldau.core.protocol.derivations` defines their format.

A Moldau broker stores them in the topic's config `moldau.origins`, which every reader of the topic may read.

Apache Kafka rejects unknown configs. On Kafka, each writer therefore stores its items in the compacted topic
`WRITER-moldau-origins`. A record's value is an item. Its key is the name of the item's topic, a space and a checksum.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial

from moldau.client.admin.configs import TOPIC_RESOURCE, describe_configs
from moldau.client.admin.metadata import all_topics
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import LEADER_CHANGED, BulkReader
from moldau.client.errors import UNKNOWN_TOPIC, raise_for_error
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.captured_tables import TableDeclaration, decode_table
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.derivations import HEADER, KEY, VALUE, Derivation, decode_declaration
from moldau.core.protocol.messages.describe_configs import DECLARATION_CONFIGS, ORIGINS_CONFIG, VIEW_CONFIG

ORIGINS_SUFFIX = "-moldau-origins"
COPYING_HEADERS = ("moldau.values", "moldau.texts")  # a capture connector copies column values into these headers
KEY_HEADERS = ("__debezium.oldkey", "__debezium.newkey")  # an update that changes the key has the other key here
_UNANSWERED = (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.INVALID_TOPIC_EXCEPTION, *UNKNOWN_TOPIC)


@dataclass(slots=True)
class StoredOrigins:
    """What a cluster says about the origins of some topics.

    Attributes:
        texts: The declaration of each topic that the user may describe. It is empty for most topics.
        views: The config `moldau.view` of the same topics.
        missing: The topics that do not exist.
        is_in_configs: Whether the broker has shown that it knows the config `moldau.origins`.
        has_all_texts: Whether `texts` has the declarations of all topics, because they were read as on Apache Kafka.
    """

    texts: dict[str, str] = field(default_factory=dict)
    views: dict[str, str] = field(default_factory=dict)
    missing: set[str] = field(default_factory=set)
    is_in_configs: bool = False
    has_all_texts: bool = False

    def derivations(self, topic: str, name: str = "") -> frozenset[Derivation]:
        """Return the derivations that a topic declares. They call the topic `name`, by default its own name."""
        name = name or topic
        declared = decode_declaration(name, self.texts.get(topic, ""))
        # An operator has another name for a tenant's table. The name needs no check, as origins can only add masks.
        table = decode_table(None, self.views[topic]) if self.views.get(topic) else None
        return declared.union(_table_derivations(name, table)) if table else declared


def describe_origins(brokers: BrokerPool, topics: Collection[str]) -> StoredOrigins:
    """Read the configs that have the declarations of some topics. Leave out topics that the user may not describe."""
    stored = StoredOrigins()
    for result in describe_configs(brokers.any, TOPIC_RESOURCE, topics, DECLARATION_CONFIGS):
        topic = result.resource_name
        configs = {config.name: config.value or "" for config in result.configs}
        if result.error_code in UNKNOWN_TOPIC:
            stored.missing.add(topic)
        elif result.error_code not in _UNANSWERED:
            raise_for_error(result.error_code, result.error_message, resource=f"topic {topic}")
            stored.texts[topic] = configs.get(ORIGINS_CONFIG, "")
            stored.views[topic] = configs.get(VIEW_CONFIG, "")
            stored.is_in_configs |= ORIGINS_CONFIG in configs
    return stored


def read_origins(connection: Connection, topics: Collection[str]) -> StoredOrigins:
    """Read the declarations of some topics. On Apache Kafka, the result has other topics too."""
    with BrokerPool(connection) as brokers:
        stored = describe_origins(brokers, topics)
        if not stored.is_in_configs:
            stores = readable_stores(brokers)
            stored.texts |= declarations_in(connection, stores)
            stored.has_all_texts = bool(stores)
        return stored


def readable_stores(brokers: BrokerPool) -> list[str]:
    """Return the topics `WRITER-moldau-origins` that the user may read."""
    topics = all_topics(brokers).values()
    return [topic.name for topic in topics if topic.name.endswith(ORIGINS_SUFFIX) and "READ" in topic.may]


def declarations_in(connection: Connection, stores: Collection[str]) -> dict[str, str]:
    """Return the declarations in some topics `WRITER-moldau-origins`, by the topic that they describe."""
    read = partial(_read_items, connection, stores)
    items = retry_while(KafkaError, read, connection.timeout_s, codes=LEADER_CHANGED) if stores else {}
    return {topic: ",".join(texts) for topic, texts in items.items()}


def _read_items(connection: Connection, stores: Iterable[str]) -> dict[str, list[str]]:
    items: dict[str, list[str]] = {}
    for store in stores:
        with BulkReader(connection, max_wait_ms=10) as reader:
            for _, record in reader.whole_topic(store, connection.timeout_s):
                topic = (record.key or b"").decode(errors="replace").partition(" ")[0]
                items.setdefault(topic, []).append((record.value or b"").decode(errors="replace"))
    return items


def captured_derivations(topic: str, key: Iterable[str], renames: Iterable[tuple[str, str]]) -> Iterator[Derivation]:
    """Yield the places where a captured table's topic repeats its columns: the key, headers, and former names."""
    yield from (Derivation(topic, KEY, topic, column) for column in key)
    yield from (Derivation(topic, HEADER + name, topic, VALUE) for name in COPYING_HEADERS)
    yield from (Derivation(topic, HEADER + name, topic, KEY) for name in KEY_HEADERS)
    for old, new in renames:
        yield Derivation(topic, new, topic, old)
        yield Derivation(topic, old, topic, new)


def _table_derivations(topic: str, table: TableDeclaration) -> Iterator[Derivation]:
    return captured_derivations(topic, table.key, [(rename.old, rename.new) for rename in table.renames if rename.new])
