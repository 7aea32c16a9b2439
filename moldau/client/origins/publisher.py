"""Declares the origins of the topics that a program or connector writes, before it writes to them."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import append_to_topics
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.errors import UNKNOWN_TOPIC, error_text, raise_for_error
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.origins.store import ORIGINS_SUFFIX, StoredOrigins, declarations_in, describe_origins
from moldau.client.producer.small_topics import append_records
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.protocol.derivations import Derivation, item_to_append
from moldau.core.protocol.messages.describe_configs import ORIGINS_CONFIG
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse

logger = logging.getLogger("moldau.client")

REFRESH_S = 10.0
_RETRY_S = 60.0  # the pause after a failed refresh is longer, because each failure blocks the writer for a while
_REFRESH_TIMEOUT_S = 2.0
_REMEMBERED_MAX = 10_000
# A writer keeps running after these errors, because a retry cannot fix them.
_REJECTIONS = (
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode.POLICY_VIOLATION,
    ErrorCode.INVALID_CONFIG,
)
_BEING_CREATED = (ErrorCode.LEADER_NOT_AVAILABLE, *UNKNOWN_TOPIC)


class OriginPublisher:
    """Keeps the declarations of one writer's topics complete. It is not thread-safe.

    `writer` is the name of the program or connector. `derivations_of` returns the derivations of one of its topics.
    `declare` and `before_write` raise KafkaException or MoldauError if the cluster fails. The caller must then not
    write, because the records would be shown without their masks.
    """

    def __init__(
        self, connection: Connection, writer: str, derivations_of: Callable[[str], Collection[Derivation]]
    ) -> None:
        self._connection = connection
        self._writer = writer
        self._derivations_of = derivations_of
        self._planned: set[str] = set()
        self._written: set[str] = set()  # the topics that `before_write` has handled
        self._inherited: dict[str, frozenset[Derivation]] = {}  # the last known declaration of each source
        self._is_in_configs = False
        self._due_s = 0.0
        self._warnings = LogLimiter(logger)

    def declare(self, topics: Iterable[str]) -> None:
        """Declare those of the topics that exist. `refresh` then keeps all of them up to date."""
        self._planned.update(topics)
        self._written.clear()
        self._publish(self._connection, self._planned)
        self._due_s = time.monotonic() + REFRESH_S

    def before_write(self, topic: str) -> None:
        """Declare a topic before its first record. Later calls for the same topic are cheap.

        A missing topic is created, if the broker would create it for the record.
        """
        if topic in self._written:
            return
        if len(self._written) >= _REMEMBERED_MAX:
            self._written.clear()
        # Even a declared topic is checked again, because its sources may have been declared since the start.
        if topic in self._publish(self._connection, [topic]) and self._auto_create(topic):
            with suppress(KafkaError):  # if the broker does not create the topic, the write fails too
                retry_while(KafkaError, lambda: self._publish_new(topic), _REFRESH_TIMEOUT_S, codes=UNKNOWN_TOPIC)
        self._written.add(topic)

    def refresh(self) -> None:
        """Add what the sources have declared in the meantime, and declare topics that were created again.

        The method works only at intervals. It raises no error of the cluster.
        """
        if not self._is_in_configs or time.monotonic() < self._due_s:
            return
        self._due_s = time.monotonic() + REFRESH_S
        try:
            self._publish(replace(self._connection, timeout_s=_REFRESH_TIMEOUT_S), self._planned)
        except (KafkaException, MoldauError) as error:
            logger.debug("%s cannot refresh the origins of its topics: %s", self._writer, error)
            self._due_s = time.monotonic() + _RETRY_S

    def _auto_create(self, topic: str) -> bool:
        """Ask the broker to create a topic, as a producer does. Return whether the topic may now appear."""
        if str(self._connection.settings.get("allow.auto.create.topics", "true")).lower() == "false":
            return False
        with BrokerPool(self._connection) as brokers:
            request = MetadataRequest([MetadataRequestTopic(name=topic)], allow_auto_topic_creation=True)
            (result,) = brokers.any.ask(request, MetadataResponse).topics
        return not result.error_code or result.error_code in _BEING_CREATED

    def _publish_new(self, topic: str) -> None:
        if self._publish(self._connection, [topic]):
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {topic} does not exist")

    def _publish(self, connection: Connection, topics: Collection[str]) -> set[str]:
        """Append what the declarations of these topics lack. Return the topics that must be created first."""
        wanted = {topic: set(derivations) for topic in topics if (derivations := self._derivations_of(topic))}
        sources = {row.source for derivations in wanted.values() for row in derivations}
        if not wanted:
            return set()
        try:
            with BrokerPool(connection) as brokers:
                stored = describe_origins(brokers, sorted(sources.union(wanted)))
                self._is_in_configs |= stored.is_in_configs
                if not self._is_in_configs and not stored.missing.issuperset(sources.union(wanted)):
                    self._append_to_own_topic(wanted)
                    return set()
                self._inherit(stored, sources)
                self._append_to_configs(brokers, stored, wanted)
                return stored.missing
        except (KafkaException, KafkaError) as error:
            if (error.code if isinstance(error, KafkaError) else error.args[0].code()) not in _REJECTIONS:
                raise
            text = "%s cannot declare the origins of its topics, so the masks of its inputs do not apply to them: %s"
            self._warnings.warn(text, self._writer, error_text(error))
            return set()

    def _inherit(self, stored: StoredOrigins, sources: Iterable[str]) -> None:
        """Remember the declarations of the sources. After a change, topics outside the plan are declared again."""
        for source in sources:
            derivations = stored.derivations(source)
            if self._inherited.setdefault(source, derivations) != derivations:
                self._inherited[source] = derivations
                self._written.clear()

    def _append_to_configs(
        self, brokers: BrokerPool, stored: StoredOrigins, wanted: Mapping[str, set[Derivation]]
    ) -> None:
        items = {}
        for topic in wanted.keys() & stored.texts.keys():
            sources = {row.source for row in wanted[topic]} - {topic}
            derivations = wanted[topic].union(*(self._inherited[source] for source in sources))
            if item := item_to_append(topic, stored.texts[topic], derivations):
                items[topic] = item
        for result in append_to_topics(brokers.any, ORIGINS_CONFIG, items) if items else ():
            raise_for_error(result.error_code, result.error_message, resource=f"topic {result.resource_name}")

    def _append_to_own_topic(self, wanted: Mapping[str, set[Derivation]]) -> None:
        """Store the derivations as Apache Kafka allows it. Readers find those of the sources in other such topics."""
        store = self._writer + ORIGINS_SUFFIX
        cluster = Admin(self._connection)
        texts = declarations_in(self._connection, [store] if cluster.has_topic(store) else [])
        items = {topic: item_to_append(topic, texts.get(topic, ""), rows) for topic, rows in wanted.items()}
        records = [
            (f"{topic} {sha256(item.encode()).hexdigest():.16}".encode(), item.encode())
            for topic, item in items.items()
            if item
        ]
        if records:
            append_records(self._connection, cluster, store, records, {"cleanup.policy": "compact"})
