"""Declares and checks the settings of the MySQL and MariaDB connectors, which follow Debezium's."""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from typing import ClassVar

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.driver_parameters import DriverParameters
from moldau.connect.cdc.names import Patterns, Selection, TableId
from moldau.connect.cdc.stored_state import pack, unpack
from moldau.connect.records import Scalar
from moldau.connect.settings import Secret, Setting, declared
from moldau.core.base.extras import install_command

_BUILT_IN = frozenset({"mysql", "information_schema", "performance_schema", "sys"})
_LISTS = ("database.include.list", "database.exclude.list", "table.include.list", "table.exclude.list")
_MARIADB_TLS = {"disable": "disabled", "trust": "required", "verify-ca": "verify_ca", "verify-full": "verify_identity"}
_TLS_MODES = ["preferred", *_MARIADB_TLS.values(), *_MARIADB_TLS]


class BinlogSettings(CaptureSource):
    """The settings of the MySQL and MariaDB connectors. Either connector works with either server."""

    namespace_kind = "database"
    renamed: ClassVar[Mapping[str, str]] = {
        **CaptureSource.renamed,
        "database.whitelist": "database.include.list",
        "database.blacklist": "database.exclude.list",
    }
    without_effect: ClassVar[Sequence[str]] = (
        *(name for name in CaptureSource.without_effect if not name.startswith("snapshot.lock")),
        "connect.keep.alive",
        "connect.keep.alive.",
        "use.nongraceful.disconnect",
        "binlog.buffer.size",
        "binlog.net.read.timeout",
        "binlog.net.write.timeout",
        "min.row.count.to.stream.results",
        "database.jdbc.driver",
        "database.protocol",
        "connector.adapter",
        "database.server.id.offset",
        "inconsistent.schema.handling.mode",
        "resolve.create.table.like.schema",
        "gtid.source.filter.dml.events",
        "memory.management.",
        "legacy.snapshot.max.threads",
        "statistics.metrics.enabled",
        "signal.emit.failure.",
        "custom.sanitize.pattern",
        "database.ssl.truststore.password",
        "snapshot.new.tables",
        # Users often copy these two from a PostgreSQL configuration. Debezium ignores them too.
        "database.dbname",
        "database.name",
        # These driver parameters are not needed: text is always read as utf8mb4, and TIMESTAMP columns in UTC.
        *(
            f"{start}.{name}"
            for start in ("database", "driver")
            for name in ("connectionTimeZone", "serverTimezone", "allowPublicKeyRetrieval", "characterEncoding")
        ),
    )
    fixed: ClassVar[Mapping[str, Sequence[str]]] = {
        **CaptureSource.fixed,
        "include.schema.comments": ["false"],
        "snapshot.events.as.inserts": ["false"],
    }
    unsupported: ClassVar[Mapping[str, str]] = {
        **CaptureSource.unsupported,
        "gtid.source.includes": "remove it; the changes of all source servers are captured",
        "gtid.source.excludes": "remove it; the changes of all source servers are captured",
    }

    port = Setting("database.port", int, 3306, least=1, most=65535, doc="The database server's port.")
    given_server_id = Setting(
        "database.server.id",
        int,
        None,
        least=1,
        most=2**32 - 1,
        doc="The connector's id, which must be unique among the server's replicas. By default it is derived from the "
        "connector's name and topic prefix.",
    )
    database_include = Setting("database.include.list", str, None, doc="Regular expressions of the databases.")
    database_exclude = Setting("database.exclude.list", str, None, doc="Regular expressions of databases to leave out.")
    initial_statements = Setting(
        "database.initial.statements",
        str,
        "",
        doc="SQL statements to run on each new connection, separated by `;`. Write `;;` for a literal semicolon.",
    )
    connect_timeout_ms = Setting(
        "connect.timeout.ms",
        int,
        30_000,
        least=1000,
        doc="How long to wait for a connection, or for any data on the binlog connection.",
    )
    query_timeout_ms = Setting(
        "database.query.timeout.ms", int, 600_000, least=0, doc="How long to wait for a response. 0 means no limit."
    )
    given_tls_mode = Setting(
        "database.ssl.mode", str, "preferred", allowed=_TLS_MODES, doc="Whether TLS is used, and what is verified."
    )
    truststore = Setting("database.ssl.truststore", str, None, doc="A PEM file with the certificates to trust.")
    keystore = Setting("database.ssl.keystore", str, None, doc="A PEM file with the client's key and certificate.")
    keystore_password = Setting("database.ssl.keystore.password", Secret, None, doc="The password of that key.")
    locking_mode = Setting(
        "snapshot.locking.mode",
        str,
        "minimal",
        allowed=["minimal", "minimal_percona", "minimal_percona_no_table_locks", "extended", "none"],
        doc="With `none`, MySQL's writers are never blocked, but a change made as the snapshot starts may be sent "
        "twice. All other values act as `minimal`.",
    )
    lock_timeout_ms = Setting(
        "snapshot.lock.timeout.ms",
        int,
        10_000,
        least=0,
        doc="How long a snapshot on MySQL keeps trying to get its lock.",
    )
    requires_replica_updates = Setting(
        "replica.updates.required",
        bool,
        True,
        doc="Whether a replica must log the changes that it replicates. Set `false` only if no captured table is "
        "replicated.",
    )
    schema_changes = Setting("include.schema.changes", bool, True, doc="Whether DDL is written to the topic PREFIX.")
    includes_query = Setting(
        "include.query",
        bool,
        False,
        doc="Whether source.query has the change's statement. MySQL needs `binlog_rows_query_log_events=ON`.",
    )
    ignores_gtids = Setting("gtid.ignore.on.recovery", bool, False, doc="Whether to resume by file and position.")
    unsigned_mode = Setting(
        "bigint.unsigned.handling.mode",
        str,
        "long",
        allowed=["long", "precise"],
        doc="Whether BIGINT UNSIGNED becomes an int64, which cannot hold values from 2^63, or an exact decimal.",
    )
    time_mode = Setting(
        "time.precision.mode",
        str,
        "adaptive_time_microseconds",
        allowed=["adaptive_time_microseconds", "connect", "isostring", "microseconds", "nanoseconds"],
        doc="The types of DATE, TIME and DATETIME.",
    )
    adjusts_years = Setting(
        "enable.time.adjuster",
        bool,
        None,
        doc="Whether years below 100 become 1970 to 2069. By default this applies to records, but not to SQL sinks.",
    )
    xa_mode = Setting(
        "xa.handling.mode",
        str,
        "fail",
        allowed=["fail", "prepared"],
        doc="Whether an XA transaction on a captured table stops the connector, or is written when it is prepared. "
        "Debezium does the latter. Later rollbacks count as `xa_rollbacks`.",
    )
    cascade_mode = Setting(
        "cascade.handling.mode",
        str,
        "reread",
        allowed=["reread", "warn"],
        doc="Whether a table is read again when a foreign key's action may have changed it without events. `warn` "
        "only counts `skipped_cascades`.",
    )
    cascade_interval_ms = Setting(
        "cascade.reread.interval.ms",
        int,
        60_000,
        least=0,
        doc="The minimum pause before a foreign key's action causes another read of the same table.",
    )
    definitions_bytes_max = Setting(
        "offset.definitions.max.bytes",
        int,
        32_768,
        least=0,
        doc="The maximum size of the table definitions in the offset. Larger definitions are lost at a restart, and "
        "renaming, dropping or modifying a column may then cause a snapshot.",
    )
    payload_bytes_max = Setting(
        "binlog.compressed.transaction.max.bytes",
        int,
        256 << 20,
        least=1,
        doc="The maximum size of a compressed MySQL transaction after it is decompressed in memory.",
    )

    def _declared(self, given: Mapping[str, str]) -> dict[str, str]:
        """Return the settings to parse, after handling the driver's parameters and TinyIntOneToBooleanConverter.

        That converter comes with Debezium, and is the only custom converter that is supported.
        """
        rest = dict(given)
        alias = given.get("converters", "").strip()
        self.boolean_columns: Patterns | None = None  # an empty list of patterns selects all columns
        self.booleans_need_width = True
        if given.get(f"{alias}.type", "").strip().endswith(".converters.TinyIntOneToBooleanConverter"):
            del rest["converters"], rest[f"{alias}.type"]
            selector = rest.pop(f"{alias}.selector", None)
            self.boolean_columns = self._parsed(f"{alias}.selector", lambda: Patterns(selector), None)
            self.booleans_need_width = rest.pop(f"{alias}.length.checker", "true").strip().lower() != "false"
        settings = super()._declared(rest)
        driver = DriverParameters(settings, declared(type(self)), self._problems)
        self.tls_versions = driver.for_mysql(mariadb=self.connector_name == "mariadb")
        return settings

    @property
    def optional_topics(self) -> dict[str, str]:
        return {**super().optional_topics, self.prefix: "include.schema.changes=false"}

    def check(self) -> None:
        super().check()
        if not (find_spec("pymysql") and find_spec("pymysqlreplication")):
            self._problems["connector.class"] = f"this connector needs the mysql extra; run: {install_command('mysql')}"

    @property
    def server_id(self) -> int:
        return self.given_server_id or zlib.crc32(f"{self.name}/{self.prefix}".encode()) | 1 << 30

    @property
    def tls_mode(self) -> str:
        return _MARIADB_TLS.get(self.given_tls_mode, self.given_tls_mode)

    @property
    def reads_existing_rows(self) -> bool:
        return self.snapshot_mode in ("initial", "initial_only", "always", "when_needed")

    @property
    def rereads_cascades(self) -> bool:
        return self.cascade_mode == "reread"

    def is_builtin(self, database: str) -> bool:
        return self.ignores_builtin and database.lower() in _BUILT_IN

    def captures_database(self, name: str) -> bool:
        return self.namespaces.match(name) and not self.is_builtin(name)

    def captures(self, table: TableId) -> bool:
        return self.captures_database(table.namespace) and super().captures(table)

    @property
    def packed_lists(self) -> str:
        """The include and exclude lists, encoded for storage in the offset."""
        return pack([self.settings[name] for name in _LISTS])

    def added_since(self, packed_lists: Scalar, tables: Sequence[TableId]) -> list[TableId]:
        """Return the tables that were added to the connector's selection since `packed_lists` was stored.

        `packed_lists` holds the earlier include and exclude lists. A newly created table that those lists already match
        is not returned. It needs no snapshot, because the binlog has all its rows.
        """
        lists = [Patterns(listed) for listed in unpack(packed_lists, list[str | None])]
        databases = Selection(*lists[:2])
        names = Selection(*lists[2:])
        return [table for table in tables if not (databases.match(table.namespace) and names.match(str(table)))]
