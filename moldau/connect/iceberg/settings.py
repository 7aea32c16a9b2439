"""Declares and validates the settings of the Iceberg sink, which have the names of Iceberg's Kafka connector."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from moldau.connect.connector import Connector
from moldau.connect.settings import BadSettings, Setting, checking, collecting, declared, under
from moldau.core.base.defaults import new_default_advice

logger = logging.getLogger("moldau.connect")

TIME_TRANSFORMS = ("year", "month", "day", "hour")
CREATED = "moldau.created"  # This table property says that a sink with stable columns has created the table.

_CATALOG = "iceberg.catalog."
_TABLE_PROPERTIES = "iceberg.tables.auto-create-props."
_TLS_PROPERTIES = ("cabundle", "client.cert", "client.key")
_AUTH_TYPES = ("noop", "basic", "oauth2", "google", "entra", "custom")
# The options of pyiceberg's auth managers that are not text.
_AUTH_PARSERS: dict[str, Callable[[str], Any]] = {
    "refresh_margin": int,
    "expires_in": int,
    "scopes": lambda text: text.replace(",", " ").split(),
}
# Java's tasks commit through a coordinator and a control topic. Ours commit directly, and all new columns are optional.
_WITHOUT_EFFECT = ("iceberg.control.", "iceberg.kafka.", "iceberg.coordinator.", "iceberg.tables.schema-force-optional")
_ONLY_APPENDS = "the sink only appends, and stores change events as a history; remove this, or upsert with the SQL sink"
_ONE_TABLE = "a sink writes one table; run a sink for each table, and choose its records with topics or a Filter"
# The advice for each unsupported setting, by the end of its name.
_UNSUPPORTED = {
    "upsert-mode-enabled": _ONLY_APPENDS,
    "cdc-field": _ONLY_APPENDS,
    "id-columns": _ONLY_APPENDS,
    "dynamic-enabled": _ONE_TABLE,
    "route-field": _ONE_TABLE,
    "route-regex": _ONE_TABLE,
    "commit-branch": "the sink writes only to the main branch; remove this",
    "schema-case-insensitive": "names must match exactly; rename fields with the ReplaceField transform",
    "catalog-impl": "a Java class cannot be loaded; set iceberg.catalog.type",
}
_TRANSFORM = re.compile(r"(year|month|day|hour|identity)s?\(([^(),]+)\)|(bucket|truncate)\(([^(),]+),\s*([1-9]\d*)\)")

_PLAIN_TYPES = "boolean|int|long|float|double|date|time|timestamp|timestamptz|string|uuid|binary"
_COLUMN_TYPE = re.compile(rf"(.+?)\s*:\s*({_PLAIN_TYPES}|decimal\((?:[1-9]|[12]\d|3[0-8]),\s*\d\d?\))")
_LIST_SEPARATOR = re.compile(r",(?![^(]*\))")  # a comma outside of parentheses


class PartitionRule(NamedTuple):
    """One field of a table's partitioning. `transform` is spelled as in Iceberg's metadata, such as `bucket[8]`."""

    column: str
    transform: str


class IcebergSettings(Connector):
    """The settings of the Iceberg sink."""

    table_name = Setting("iceberg.tables", str, doc="The table, as NAMESPACE.NAME.")
    catalog_name = Setting("iceberg.catalog", str, "iceberg", doc="The name of the catalog.")
    catalog_type = Setting(
        "iceberg.catalog.type",
        str,
        None,
        allowed=["sql", "rest", "glue", "hive"],
        doc="The kind of catalog. By default, it follows from the URI.",
    )
    catalog_uri = Setting(
        "iceberg.catalog.uri", str, None, doc="The catalog's address, such as `sqlite:///catalog.db` or an HTTP URL."
    )
    warehouse = Setting(
        "iceberg.catalog.warehouse",
        str,
        None,
        doc="The folder or S3 URL for new tables, or the name of a REST catalog's warehouse.",
    )
    catalog_timeout_ms = Setting(
        "moldau.catalog.timeout.ms",
        int,
        60_000,
        least=1,
        most=86_400_000,
        doc="How long to wait for the catalog's response. After that, the catalog counts as unavailable.",
    )
    creates = Setting(
        "iceberg.tables.auto-create-enabled",
        bool,
        False,
        doc="Whether to create a missing table and its namespace. If this is not set, `moldau.stable.columns` creates "
        "them too, and adds columns only to a table that it has created.",
    )
    evolves = Setting(
        "iceberg.tables.evolve-schema-enabled",
        bool,
        None,
        doc="Whether to add missing columns. By default, they are added if the sink may create the table.",
    )
    partition_by = Setting(
        "iceberg.tables.default-partition-by",
        str,
        None,
        doc="The partitioning of a new table, such as `day(timestamp),host`. The functions are `year`, `month`, `day`, "
        "`hour`, `bucket(COLUMN, N)` and `truncate(COLUMN, N)`.",
    )
    column_types_text = Setting(
        "moldau.column.types",
        str,
        None,
        doc="The Iceberg types of columns that the sink creates, such as `price:double,total.net:decimal(12,2)`. "
        "Other columns get the type of their first values.",
    )
    stable_columns = Setting(
        "moldau.stable.columns",
        bool,
        False,
        doc="Whether new columns get the types that captured tables and views declare, and `double` for other whole "
        "numbers. A new table for such a topic is then a history, from which a query gets the current rows.",
    )
    accepted_columns = Setting(
        "moldau.accepted.columns",
        list[str],
        [],
        doc="The columns, such as `price__decimal4`, that your queries read after a migration of a captured table has "
        "moved values there. Any other such column degrades the connector.",
    )
    commit_ms = Setting(
        "iceberg.control.commit.interval-ms", int, 300_000, least=1, doc="The longest that a record is buffered."
    )
    buffer_bytes = Setting(
        "buffer.max.bytes",
        int,
        64 << 20,
        least=1,
        most=1 << 30,
        doc="A task commits early when its buffered columns reach this size, uncompressed.",
    )
    files_max = Setting(
        "buffer.max.files",
        int,
        1000,
        least=1,
        doc="A task commits early when its buffer needs this many data files, which is one for each table partition.",
    )
    columns_max = Setting(
        "moldau.columns.max",
        int,
        500,
        least=1,
        doc="The sink adds no columns beyond this number, counting nested ones.",
    )
    retention_ms = Setting(
        "moldau.snapshot.retention.ms",
        int,
        None,
        least=1,
        doc="The age from which the sink's snapshots expire, oldest first. By default, they are kept.",
    )
    applies_security = Setting(
        "moldau.catalog.security",
        bool,
        False,
        doc="Whether `iceberg.catalog.ssl.*` and `iceberg.catalog.auth.*` apply. Otherwise, the sink warns of them.",
    )

    def __init__(self, name: str, settings: Mapping[str, str]) -> None:
        """Separate the properties of the catalog and the table, and parse the rest. May raise BadSettings."""
        given = {key: value.strip() for key, value in settings.items() if value.strip()}
        self._catalog_settings = under(given, _CATALOG)
        self.table_properties = under(given, _TABLE_PROPERTIES)
        self._has_chosen_creation = IcebergSettings.creates.name in given
        known = declared(type(self))
        own = {}
        problems = {}
        for key, value in given.items():
            if advice := next((advice for end, advice in _UNSUPPORTED.items() if key.endswith(end)), None):
                if value.lower() != "false":
                    problems[key] = advice
            elif key in known or not key.startswith((_CATALOG, _TABLE_PROPERTIES, *_WITHOUT_EFFECT)):
                own[key] = value
        with collecting(problems):
            super().__init__(name, own)
        if problems:
            raise BadSettings(problems)

    def check(self) -> None:
        if "," in self.table_name:
            raise BadSettings({"iceberg.tables": _ONE_TABLE})
        if not re.fullmatch(r"[^./]+(\.[^./]+)+", self.table_name):
            raise BadSettings({"iceberg.tables": "it must be a namespace and a name, such as lake.logs"})
        if self.catalog_uri is None and self.catalog_type != "glue":
            raise BadSettings({"iceberg.catalog.uri": "set it to a REST catalog's URL, or to sqlite:///catalog.db"})
        if self.has_sql_catalog and self.creates and self.warehouse is None:
            raise BadSettings({"iceberg.catalog.warehouse": "set it to the folder or S3 URL for new tables"})
        with checking("iceberg.tables.default-partition-by"):
            self.partition_rules = _partition_rules(self.partition_by) if self.partition_by else []
        with checking("moldau.column.types"):
            self.column_types = _column_types(self.column_types_text) if self.column_types_text else {}
        tls, auth = under(self._catalog_settings, "ssl."), under(self._catalog_settings, "auth.")
        self._nested_properties: dict[str, dict[str, Any]] = {}
        if self.applies_security:
            self._nested_properties = {"ssl": _tls_property(tls), "auth": _auth_property(auth)}
        elif tls or auth:
            advice = new_default_advice(IcebergSettings.applies_security.name)
            logger.warning("The settings %sssl.* and auth.* are ignored. %s", _CATALOG, advice)

    @property
    def creates_unasked(self) -> bool:
        """Whether a missing table is created although `iceberg.tables.auto-create-enabled` is not set."""
        has_place = self.warehouse is not None or not self.has_sql_catalog
        return self.stable_columns and not self._has_chosen_creation and has_place

    def adds_columns(self, properties: Mapping[str, str]) -> bool:
        """Return whether the sink may add columns to a table with these properties."""
        if self.evolves is not None:
            return self.evolves
        return self.creates or (self.creates_unasked and CREATED in properties)

    @property
    def has_sql_catalog(self) -> bool:
        return self.catalog_type == "sql" or (self.catalog_uri or "").startswith(("sqlite", "postgresql"))

    @property
    def local_folders(self) -> list[Path]:
        """The folders of a SQLite catalog and its local warehouse. Other catalogs are not copied with a project."""
        scheme, _, file = (self.catalog_uri or "").partition(":///")
        if not scheme.startswith("sqlite"):
            return []
        return [Path(file).resolve().parent, Path((self.warehouse or ".").removeprefix("file:")).resolve()]

    @property
    def catalog_properties(self) -> dict[str, Any]:
        """The properties for pyiceberg's catalog, which reads `ssl` and `auth` only as nested dictionaries."""
        properties: dict[str, Any] = dict(self._catalog_settings)
        properties |= {name: nested for name, nested in self._nested_properties.items() if nested}
        if self.has_sql_catalog and self.warehouse and ":/" not in self.warehouse:
            # A table stores the paths of its files, and readers have other working directories.
            properties["warehouse"] = f"file://{Path(self.warehouse).resolve()}"
        if "s3.endpoint" in properties and "client.region" not in properties:
            properties.setdefault("s3.region", "us-east-1")  # Without a region, pyiceberg asks AWS about the bucket.
        return properties


def _tls_property(given: Mapping[str, str]) -> dict[str, Any]:
    """Return the catalog's property `ssl` for the settings `ssl.*`. Raise BadSettings if they are incomplete."""
    for name in sorted(given.keys() - set(_TLS_PROPERTIES)):
        logger.warning("%sssl.%s has no effect; the TLS settings are %s", _CATALOG, name, ", ".join(_TLS_PROPERTIES))
    if "client.key" in given and "client.cert" not in given:
        raise BadSettings({f"{_CATALOG}ssl.client.cert": "set it to the PEM file with the certificate of the key"})
    nested: dict[str, Any] = {"cabundle": given["cabundle"]} if "cabundle" in given else {}
    return nested | ({"client": under(given, "client.")} if "client.cert" in given else {})


def _auth_property(given: Mapping[str, str]) -> dict[str, Any]:
    """Return the catalog's property `auth` for the settings `auth.*`. Raise BadSettings if they are not valid."""
    if not given:
        return {}
    kind = given.get("type")
    if kind not in _AUTH_TYPES:
        raise BadSettings({f"{_CATALOG}auth.type": f"set it to one of {', '.join(_AUTH_TYPES)}"})
    if ("impl" in given) != (kind == "custom"):
        raise BadSettings({f"{_CATALOG}auth.impl": "it names the class for auth.type=custom; set both or neither"})
    options = {}
    for name, text in under(given, f"{kind}.").items():
        with checking(f"{_CATALOG}auth.{kind}.{name}"):
            options[name] = _AUTH_PARSERS.get(name, str)(text)
    return {name: given[name] for name in ("type", "impl") if name in given} | {kind: options}


def _column_types(text: str) -> dict[str, str]:
    """Parse a list such as `price:double,id:string`. Raise ValueError if it is malformed."""
    type_names = {}
    for item in map(str.strip, _LIST_SEPARATOR.split(text)):
        match = _COLUMN_TYPE.fullmatch(item)
        if match is None:
            choices = _PLAIN_TYPES.replace("|", ", ")
            raise ValueError(f"{item!r} is not COLUMN:TYPE; the types are {choices} and decimal(PRECISION,SCALE)")
        type_names[match[1]] = match[2]
    return type_names


def _partition_rules(text: str) -> list[PartitionRule]:
    """Parse a list such as `day(timestamp),host`. Raise ValueError if it is malformed."""
    rules = []
    for item in map(str.strip, _LIST_SEPARATOR.split(text)):
        if match := _TRANSFORM.fullmatch(item):
            rules.append(PartitionRule((match[2] or match[4]).strip(), match[1] or f"{match[3]}[{match[5]}]"))
        elif re.fullmatch(r"[^()]+", item):
            rules.append(PartitionRule(item, "identity"))
        else:
            raise ValueError(f"{item!r} is neither a column nor a function such as day(COLUMN) or bucket(COLUMN, 8)")
    if len({rule.column for rule in rules}) < len(rules):
        raise ValueError("each column may appear only once")
    return rules
