"""Holds the state that all tables of one query share, such as the end offsets of the topics."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

import duckdb

from moldau.client.admin.metadata import topic_metadata
from moldau.client.config import Connection, split_address
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.captured_tables import topic_name
from moldau.core.protocol.messages.metadata import MetadataResponseTopic
from moldau.serialization.registry_client import RegistryClient
from moldau.sql.filters import OFFSET, TIMESTAMP
from moldau.sql.limits import Limits
from moldau.sql.report import ScanReport
from moldau.sql.topics.log import TopicLog
from moldau.sql.topics.snapshots import TopicSnapshot, take_snapshots

_QUALIFIED_NAME = re.compile(r'(\b[a-z_]\w*|"[\w.-]+")\.(?=(\w+|"[^"]+"))')


@dataclass
class Snapshots:
    """The fixed offset ranges of the topics for one query, or for one block of queries.

    The end offsets of all topics must be taken at the same moment, but DuckDB asks for tables one by one. So the topics
    are guessed in advance: a topic is included if its name occurs as a word in the SQL text. A name `a.b` may be a
    captured table, so it includes the topics that start with `a` and end with `b`.
    """

    has_all_topics: bool = False
    words: set[str] = field(default_factory=set)
    qualified: set[tuple[str, str]] = field(default_factory=set)
    topics: dict[str, TopicSnapshot] = field(default_factory=dict)

    def expect(self, text: str) -> None:
        """Record the words of a SQL text as possible topic names."""
        self.words.update(re.findall(r"\w+", text.lower()), re.findall(r"[\w.-]+", text.lower()))
        for prefix, table in _QUALIFIED_NAME.findall(text.lower()):
            self.qualified.add((prefix.strip('"'), topic_name(table.strip('"'))))

    def is_missing(self, topic: str) -> bool:
        """Return whether the query may use this topic, and its offset range has not been fixed yet."""
        name = topic.lower()
        may_be_table = any(name.startswith(prefix) and name.endswith(table) for prefix, table in self.qualified)
        is_expected = may_be_table or name in self.words or (self.has_all_topics and not topic.startswith("__"))
        return is_expected and topic not in self.topics


@dataclass(eq=False, repr=False)  # a repr would reveal the credentials
class QueryRun(ScanReport):
    """The state of one running query: its connections, limits, topic snapshots and progress.

    `text` has the query, and the definitions of the views and macros that it may use. The DuckDB connection `engine`
    may be used while a table is being opened, but not while a table is being scanned.
    With `keeps_json`, objects without a schema have the type JSON instead of an inferred STRUCT.
    """

    text: str
    connection: Connection
    registry: RegistryClient | None
    limits: Limits
    engine: duckdb.DuckDBPyConnection
    infers_view_types: bool = False
    keeps_json: bool = False

    def __post_init__(self) -> None:
        super().__init__()
        self.snapshots = Snapshots()
        self._logs: dict[str, TopicLog] = {}
        self._listed: Sequence[MetadataResponseTopic] = ()

    def topic_names(self) -> list[str]:
        """Ask the brokers for the sorted names of all topics. The next call of `topic` reuses the response."""
        with BrokerPool(self._with_live_servers_first) as brokers:
            self._listed = topic_metadata(brokers, None).topics
        return sorted(topic.name for topic in self._listed if topic.name)

    def topic(self, name: str) -> TopicLog:
        """Return the reader of a topic's records. All scans of the query end at the same offsets."""
        listed = self._listed
        self._listed = ()
        if name in self._logs:
            return self._logs[name]
        text = self.text.lower()
        log = TopicLog(
            self._with_live_servers_first,
            name,
            self,
            self._snapshot(name, listed),
            self.limits.clock_skew_s,
            has_limit=self.limits.rows_max is not None or "limit" in text,
            has_filter=TIMESTAMP in text or OFFSET in text,
        )
        return self._logs.setdefault(name, log)

    def release_readers(self) -> None:
        """Forget the readers of the topics. They refer to this object, so only a garbage collection would free it."""
        self._logs.clear()

    def _snapshot(self, name: str, listed: Sequence[MetadataResponseTopic]) -> TopicSnapshot:
        """Return a topic's offset snapshot, taking it if needed. Warn if it may be inconsistent."""
        topics = self.snapshots.topics
        if name not in topics:
            topics |= take_snapshots(
                connection=self._with_live_servers_first,
                name=name,
                may_use=self.snapshots.is_missing,
                limits=self.limits,
                report=self,
                listed=listed,
            )
        if topics[name].taken_s > min(snapshot.taken_s for snapshot in topics.values()):
            self.warn(
                f"{name} is read up to a later time than the other topics: it is new, or the query computes its name"
            )
        if topics[name].may_be_torn:
            self.warn(
                f"{name}: the query may see only a part of the newest transactions, "
                "because a transaction stayed open too long or a commit may be in progress; run the query again"
            )
        return topics[name]

    @cached_property
    def _with_live_servers_first(self) -> Connection:
        """The connection settings, with the live bootstrap servers listed first.

        A scan requests metadata many times, and would otherwise wait for a frozen server each time.
        """
        servers = self.connection.bootstrap.split(",")
        if len(servers) == 1:
            return self.connection
        with BrokerPool(self.connection) as brokers:
            live = set(brokers.nodes().values())
        ordered = sorted(servers, key=lambda server: split_address(server) not in live)
        return self.connection if ordered == servers else replace(self.connection, bootstrap=",".join(ordered))
