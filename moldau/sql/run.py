"""What the tables of one query share."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property

import duckdb

from moldau.client.config import Connection, split_address
from moldau.client.net.broker_pool import BrokerPool
from moldau.serialization.registry_client import RegistryClient
from moldau.sql.filters import OFFSET, TIMESTAMP
from moldau.sql.limits import Limits
from moldau.sql.report import ScanReport
from moldau.sql.topics.log import TopicLog, TopicSnapshot


class QueryRun(ScanReport):
    """`text` has the query, and the definitions of the views and macros that it may use.

    A table may use `engine` while it is opened, but not while it is scanned.
    """

    def __init__(
        self,
        text: str,
        connection: Connection,
        registry: RegistryClient | None,
        limits: Limits,
        engine: duckdb.DuckDBPyConnection,
    ) -> None:
        super().__init__()
        self.text = text
        self.connection = connection
        self.registry = registry
        self.limits = limits
        self.engine = engine
        self.snapshots: dict[str, TopicSnapshot] = {}
        self._logs: dict[str, TopicLog] = {}

    def topic(self, name: str) -> TopicLog:
        """Return a topic's records. All scans of the query end at the same offsets."""
        if name in self._logs:
            return self._logs[name]
        text = self.text.lower()
        log = TopicLog(
            self._with_live_servers_first,
            name,
            self,
            self.limits.clock_skew_s,
            has_limit=self.limits.rows_max is not None or "limit" in text,
            has_filter=TIMESTAMP in text or OFFSET in text,
            snapshot=self.snapshots.get(name),
        )
        self.snapshots.setdefault(name, log.snapshot)
        return self._logs.setdefault(name, log)

    @cached_property
    def _with_live_servers_first(self) -> Connection:
        """A scan asks for metadata many times, and would wait for a frozen bootstrap server each time."""
        servers = self.connection.bootstrap.split(",")
        if len(servers) == 1:
            return self.connection
        with BrokerPool(self.connection) as brokers:
            live = set(brokers.nodes().values())
        ordered = sorted(servers, key=lambda server: split_address(server) not in live)
        return self.connection if ordered == servers else replace(self.connection, bootstrap=",".join(ordered))
