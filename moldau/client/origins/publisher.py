"""Declares the origins of the topics that a program or connector writes, before it writes to them."""

from __future__ import annotations

import logging
import time
import weakref
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING

from moldau.client.admin.configs import append_to_topics
from moldau.client.admin.metadata import topic_metadata
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.errors import UNKNOWN_TOPIC, raise_for_error
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.idle_links import IdleLinks
from moldau.client.origins.store import StoredOrigins, describe_origins
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.protocol.derivations import ANY_SOURCE, Derivation, item_to_append
from moldau.core.protocol.messages.describe_configs import ORIGINS_CONFIG
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse

if TYPE_CHECKING:
    from moldau.client.origins.own_topic import OwnOriginsTopic

logger = logging.getLogger("moldau.client")

REFRESH_S = 10.0
_RETRY_S = 60.0  # the pause after a failed refresh is longer, because each failure blocks the writer for a while
_REFRESH_TIMEOUT_S = 2.0
_CHECK_S = 1.0  # After this time, a write first checks that the written topics still have declarations.
_CHECKED_MAX = 200
_REMEMBERED_MAX = 10_000
# A writer keeps running after these errors, because a retry cannot fix them.
_REJECTIONS = (
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode.POLICY_VIOLATION,
    ErrorCode.INVALID_CONFIG,
    ErrorCode.INVALID_REQUEST,
    ErrorCode.INVALID_TOPIC_EXCEPTION,
    ErrorCode.INVALID_REPLICATION_FACTOR,
)
_BEING_CREATED = (ErrorCode.LEADER_NOT_AVAILABLE, *UNKNOWN_TOPIC)


class OriginPublisher:
    """Keeps the declarations of one writer's topics complete. It is not thread-safe.

    `writer` is the name of the program or connector. `derivations_of` returns the derivations of one of its topics.
    `declare` and `before_write` raise MoldauError if the cluster fails. The caller must then not write, because the
    records would be shown without their masks.
    """

    def __init__(
        self, connection: Connection, writer: str, derivations_of: Callable[[str], Collection[Derivation]]
    ) -> None:
        self._connection = connection
        links = IdleLinks()  # Otherwise each refresh would log in again, and so appear in the audit log.
        weakref.finalize(self, links.close)
        self._quick_connection = replace(connection, timeout_s=_REFRESH_TIMEOUT_S, idle_links=links)
        self._writer = writer
        self._derivations_of = derivations_of
        self._planned: set[str] = set()
        self._written: set[str] = set()  # the topics that `before_write` has handled
        self._inherited: dict[str, frozenset[Derivation]] = {}  # the last known declaration of each source
        self._denied_sources: set[str] = set()  # not asked for again, because the audit log would show each denial
        self._is_in_configs = False
        self._own_topic: OwnOriginsTopic | None = None  # set once the broker has shown that it lacks the config
        self._declared: set[str] = set()  # the topics whose configs are known to have had a declaration
        self._due_s = 0.0
        self._check_due_s = 0.0
        self._warnings = LogLimiter(logger)

    def declare(self, topics: Iterable[str]) -> None:
        """Declare those of the topics that exist. `refresh` then keeps all of them up to date."""
        self._planned.update(topics)
        self._written.clear()
        self._publish(self._connection, self._planned)
        self._due_s = time.monotonic() + REFRESH_S

    def mark_changed(self, topic: str) -> None:
        """Note that a topic has new derivations. `before_write` declares them, and `refresh` keeps them declared."""
        if len(self._planned) < _REMEMBERED_MAX:
            self._planned.add(topic)
        self._written.discard(topic)
        self._due_s = self._due_s or time.monotonic() + REFRESH_S

    def before_write(self, topic: str) -> None:
        """Declare a topic before its first record. Later calls for the same topic are cheap.

        A missing topic is created, if the broker would create it for the record.
        """
        if self._is_in_configs and time.monotonic() >= self._check_due_s:
            self._forget_lost_declarations()
        if topic in self._written:
            return
        if len(self._written) >= _REMEMBERED_MAX:
            self._written.clear()
            self._declared.clear()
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
            self._publish(self._quick_connection, self._planned)
        except MoldauError as error:
            logger.debug("%s cannot refresh the origins of its topics: %s", self._writer, error)
            self._due_s = time.monotonic() + _RETRY_S

    def _forget_lost_declarations(self) -> None:
        """Find the topics that were created again or have lost their declarations, so that they are declared anew."""
        self._check_due_s = time.monotonic() + _CHECK_S
        topics = list(islice(self._written & self._declared, _CHECKED_MAX))
        try:
            with BrokerPool(self._quick_connection) as brokers:
                stored = describe_origins(brokers, topics) if topics else StoredOrigins()
        except MoldauError as error:
            logger.debug("%s cannot check the origins of its topics: %s", self._writer, error)
            self._check_due_s = time.monotonic() + _RETRY_S
        else:
            self._written -= stored.missing.union(topic for topic, text in stored.texts.items() if not text)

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
        try:
            missing = self._publish_in_configs(connection, wanted) if wanted and self._own_topic is None else set()
            if self._own_topic is not None:
                self._own_topic.append(wanted)
        except KafkaError as error:
            if error.code not in _REJECTIONS:
                raise
            if self._own_topic is not None:
                self._own_topic.is_usable = False
            text = "%s cannot declare the origins of its topics, so the masks of its inputs do not apply to them: %s"
            self._warnings.warn(text, self._writer, error)
            return set()
        return missing

    def _publish_in_configs(self, connection: Connection, wanted: Mapping[str, set[Derivation]]) -> set[str]:
        """Do the work of `_publish` on a Moldau broker. If the broker lacks the config, only set `_own_topic`."""
        sources = {
            row.source for topic, rows in wanted.items() for row in rows if row.source not in (topic, ANY_SOURCE)
        }
        sources -= self._denied_sources
        asked = sources.union(wanted)
        with BrokerPool(connection) as brokers:
            stored = describe_origins(brokers, sorted(asked))
            denied = asked - stored.texts.keys() - stored.missing
            self._is_in_configs |= stored.is_in_configs
            # A Moldau broker shows this config to everybody who may describe the topic.
            if not self._is_in_configs and (stored.texts or _may_describe_any(brokers, denied)):
                from moldau.client.origins.own_topic import OwnOriginsTopic

                self._own_topic = OwnOriginsTopic(self._connection, self._writer)
                return set()
            self._denied_sources |= denied - wanted.keys()
            self._planned -= denied
            self._inherit(stored, sources)
            self._append_to_configs(brokers, stored, wanted)
            return stored.missing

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
            derivations = wanted[topic].union(*(self._inherited.get(source, ()) for source in sources))
            if item := item_to_append(topic, stored.texts[topic], derivations):
                items[topic] = item
        results = append_to_topics(brokers.any, ORIGINS_CONFIG, items) if items else []
        # Without this, `refresh` would repeat a rejected request forever.
        self._planned -= {result.resource_name for result in results if result.error_code in _REJECTIONS}
        self._declared |= wanted.keys() & stored.texts.keys()
        self._declared -= {result.resource_name for result in results if result.error_code}
        for result in results:
            raise_for_error(result.error_code, result.error_message, resource=f"topic {result.resource_name}")


def _may_describe_any(brokers: BrokerPool, topics: Collection[str]) -> bool:
    results = topic_metadata(brokers, sorted(topics)).topics if topics else ()
    return any(not result.error_code or result.error_code in _BEING_CREATED for result in results)
