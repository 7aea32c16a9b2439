"""Publishes the declarations of a capture connector's tables. `moldau.client.views.captured_tables` has their format.

A declaration follows the committed records, so it changes right after the first record with new columns. A failure to
publish it never fails the task.

A declaration needs the table's topic. The topic of an empty table is created only with `moldau.empty.topics.enabled`,
because further topics can exhaust a tenant's partitions, and can match the `topics.regex` of a sink.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

import msgspec
from confluent_kafka import KafkaException

from moldau.client.admin.configs import TOPIC_RESOURCE, describe_configs, set_config_of_topics
from moldau.client.admin.metadata import all_topics
from moldau.client.config import Connection
from moldau.client.errors import UNKNOWN_TOPIC, error_text, raise_for_error
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.captured_tables import TableDeclaration, decode_table
from moldau.client.views.store import view_configs
from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.declarations import Layout, all_renames, declaration_of, obstacle
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.reread_protocols import Events
from moldau.connect.records import Positions, SourceRecord
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.routing import TopicRoutes
from moldau.connect.runtime.source.topic_creation import TopicCreation
from moldau.core.base.backoff import doubling_pauses
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.base.options import SHORT_MAX
from moldau.core.protocol.messages.describe_configs import VIEW_CONFIG
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER

logger = logging.getLogger("moldau.connect")

_RETRY_S = 1.0
_RETRY_MAX_S = 300.0


class TableDeclarations:
    """Keeps the declarations of one connector's tables up to date, during one run of its task."""

    def __init__(
        self,
        source: CaptureSource,
        config: ConnectorConfig,
        routes: TopicRoutes,
        connection: Connection,
        new_topics: TopicCreation,
    ) -> None:
        self._source = source
        self._routes = routes
        self._connection = connection
        self._new_topics = new_topics
        self._converters = config.key_converter, config.value_converter
        self._obstacle = obstacle(source, self._converters)
        scrubs = config.given.get("value.converter.scrub.invalid.names", "").strip().lower() == "true"
        if scrubs and source.field_adjustment == "none":
            self._obstacle = "scrub.invalid.names may rename columns"
        self._seen: dict[str, object] = {}  # the schemas and renames of each topic's last record
        self._existing: set[str] = set()  # the topics of pending layouts that got records, or were just created
        self._pending: dict[TableId, Layout] = {}
        self._unread: dict[TableId, Layout] = {}  # the undeclared tables that wait for the end of their snapshots
        self._is_reviewed = False
        self._reasons: set[str] = set()  # the logged reasons for not declaring a table
        self._due_s = 0.0
        self._pauses = doubling_pauses(_RETRY_S, _RETRY_MAX_S)
        self._warnings = LogLimiter(logger)

    def note(self, records: Sequence[SourceRecord]) -> None:
        """Note the tables whose layout has changed in a batch. Pass the records from before the transforms."""
        newest = {record.topic: record for record in records if record.value_schema is not None}
        for topic, record in newest.items():
            renames = dict(record.headers).get(RENAMES_HEADER) or b"[]"
            seen = record.key_schema, record.value_schema, renames
            if self._seen.get(topic) == seen or record.value_schema is None:
                continue
            self._seen[topic] = seen
            if table := self._source.history.table_of(topic):
                self._existing.add(topic)
                is_complete = table in self._pending and self._pending[table].is_complete
                reported = msgspec.json.decode(renames)
                self._pending[table] = Layout(record.key_schema, record.value_schema, reported, is_complete)
        for events in self._source.history.take_described():
            self._note_table(events)

    def publish(self, committed: Positions) -> None:
        """Store the declarations that have changed. Call it only while all noted records are committed."""
        self._release_read_tables()
        needs_review = not self._is_reviewed or self._source.history.has_other_tables
        if not (self._pending or needs_review) or time.monotonic() < self._due_s:
            return
        # Wait for the end of a blocking snapshot, or a query would silently get only a part of a new table.
        if not self._source.is_between_transactions(committed.get(self._source.partition)):
            return
        try:
            with BrokerPool(self._connection) as brokers:
                self._store_pending(brokers)
                if needs_review:
                    self._review(brokers)
                    self._is_reviewed = True
                    self._source.history.has_other_tables = False
        except MoldauError as error:
            text = "%s cannot declare its tables, so SQL lacks them or their newest columns: %s"
            self._warnings.warn(text, self._source.name, error)
            self._due_s = time.monotonic() + next(self._pauses)
        else:
            self._pauses = doubling_pauses(_RETRY_S, _RETRY_MAX_S)

    def _release_read_tables(self) -> None:
        """Let the undeclared tables be declared whose snapshots have ended or were stopped."""
        for table in list(self._unread):
            if not self._source.awaits_snapshot(table):
                self._pending.setdefault(table, self._unread.pop(table))

    def _note_table(self, events: Events) -> None:
        """Note a layout that comes from the database's catalog, because the table may get no further record."""
        renames = self._source.history.renames(events.table)
        self._pending[events.table] = Layout(events.key_schema, events.value_schema, renames, is_complete=True)
        self._seen.pop(events.topic, None)

    def _review(self, brokers: BrokerPool) -> None:
        """Withdraw the connector's outdated declarations, and note the tables that are not declared yet."""
        source = self._source
        topics = [topic for topic in all_topics(brokers) if topic.startswith(source.topic(""))]
        configs = view_configs(brokers, topics) if topics else {}
        if not (configs or source.creates_empty_topics):
            return
        tables = {source.topic(*table): table for table in source.history.captured()}
        if source.creates_empty_topics:
            configs |= dict.fromkeys(tables.keys() - topics)
        withdrawn = {}
        for topic, text in configs.items():
            stored = decode_table(topic, text)
            table = tables.get(topic)
            if table is None or not self._may_declare(table):
                if stored is not None and stored.connector == source.name:
                    withdrawn[topic] = ""
                    self._seen.pop(topic, None)
            elif self._is_outdated(table, stored):
                with suppress(ConfigError):  # the connector reports an unsupported table when that table changes
                    if events := source.describe_table(table):
                        self._note_table(events)
        _store(brokers, withdrawn)
        self._store_pending(brokers)

    def _is_outdated(self, table: TableId, stored: TableDeclaration | None) -> bool:
        """Return whether a table must be declared from the database's catalog now."""
        if stored is None:  # a table that awaits its snapshot is noted when that snapshot ends
            return not self._source.awaits_snapshot(table)
        return all_renames(self._source.history.renames(table), stored, 0) != stored.renames

    def _create_empty_topics(self, brokers: BrokerPool, tables: Mapping[str, TableId]) -> None:
        """Create the missing topics of these tables. After a failure, the remaining tables get theirs with a row."""
        missing = tables.keys() - self._existing - all_topics(brokers).keys()
        topics = sorted(topic for topic in missing if not self._source.is_signal_table(tables[topic]))
        if not topics:
            return
        try:
            self._new_topics.create_empty(topics, keeps_rows=self._source.keeps_topic_rows)
        except (KafkaException, MoldauError) as error:
            text = "%s cannot create the topics of empty tables, so SQL lacks them until a row or a restart: %s"
            self._warnings.warn(text, self._source.name, error_text(error))
        else:
            self._existing.update(topics)

    def _store_pending(self, brokers: BrokerPool) -> None:
        """Declare the noted tables whose topics exist, if the brokers know the config. Apache Kafka does not."""
        tables = {self._source.topic(*table): table for table in self._pending if self._may_declare(table)}
        if self._source.creates_empty_topics and tables:
            self._create_empty_topics(brokers, tables)
        results = describe_configs(brokers.any, TOPIC_RESOURCE, tables, [VIEW_CONFIG]) if tables else []
        configs = {result.resource_name: config.value for result in results for config in result.configs}
        now_ms = time.time_ns() // 1_000_000
        changes = {}
        for topic, text in configs.items():
            table = tables[topic]
            stored = decode_table(topic, text)
            if stored is None and self._source.awaits_snapshot(table):  # a query would get only a part of the rows
                self._unread[table] = self._pending[table]
                continue
            declared = declaration_of(self._source, self._converters, table, self._pending[table], stored, now_ms)
            if declared.columns and (encoded := self._encoded(declared)) != (text or ""):
                changes[topic] = encoded
        _store(brokers, changes)
        # This broker may not know a new topic yet. The error causes a retry.
        for result in results:
            if result.error_code in UNKNOWN_TOPIC and result.resource_name in self._existing:
                raise_for_error(result.error_code, resource=f"topic {result.resource_name}")
        self._pending.clear()
        self._existing.clear()

    def _may_declare(self, table: TableId) -> bool:
        """Return whether a table's topic gets all changes of that table, unchanged. Log the reason if it does not."""
        reason = self._obstacle
        if not self._routes.keeps_rows(self._source.topic(*table)):
            reason = "a transform may change or reroute their records"
        elif self._source.history.shared_with(table):
            reason = "they share a topic"
        if reason and reason not in self._reasons:
            self._reasons.add(reason)
            logger.info("%s does not declare tables such as %s for SQL, because %s", self._source.name, table, reason)
        return reason is None

    def _encoded(self, table: TableDeclaration) -> str:
        """Return a declaration as JSON, or "" if it is too large for a topic config."""
        if len(data := msgspec.json.encode(table)) <= SHORT_MAX:
            return data.decode()
        self._warnings.warn("%s has too many columns to declare for SQL: exclude some", table.topic, key=table.topic)
        return ""


def _store(brokers: BrokerPool, declarations: Mapping[str, str]) -> None:
    if declarations:
        set_config_of_topics(brokers.any, VIEW_CONFIG, declarations)
