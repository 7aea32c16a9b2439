"""Resolves `connector.class`: a built-in connector's name or alias, an entry point, or a user's MODULE:CLASS.

Add new built-in connectors to BUILT_IN. Their modules are imported on first use.
"""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from contextlib import suppress
from importlib.metadata import entry_points
from typing import NamedTuple

from moldau.connect.connector import Connector, SinkConnector, SourceConnector
from moldau.connect.settings import BadSettings
from moldau.core.base.errors import MoldauError
from moldau.worker.user_code import describe_import_error

ENTRY_POINTS = "moldau.connectors"


class Plugin(NamedTuple):
    """A connector class and its names.

    `target` is MODULE:CLASS. `aliases` are the names in Kafka Connect configurations.
    """

    name: str
    target: str
    aliases: tuple[str, ...] = ()


def _built_in(name: str, target: str, java_class: str = "", *more: str) -> Plugin:
    """Define a built-in connector. `target` is MODULE:CLASS, relative to `moldau.connect`.

    As in Kafka Connect, the Java class may also be named without its package, and without the suffix "Connector".
    """
    simple = java_class.rpartition(".")[2]
    names = (java_class, simple, simple.removesuffix("Connector"), *more) if java_class else ()
    return Plugin(name, f"moldau.connect.{target}", tuple(alias for alias in names if alias != name))


_KAFKA = "org.apache.kafka.connect"
_CONFLUENT = "io.confluent.connect"
_DEBEZIUM = "io.debezium.connector"
BUILT_IN: tuple[Plugin, ...] = (
    _built_in("FileStreamSource", "files.source:FileSource", f"{_KAFKA}.file.FileStreamSourceConnector"),
    _built_in("JdbcSource", "sql.source.connector:SqlSource", f"{_CONFLUENT}.jdbc.JdbcSourceConnector"),
    _built_in("JdbcSink", "sql.sink.connector:SqlSink", f"{_CONFLUENT}.jdbc.JdbcSinkConnector"),
    # This sink has no short aliases, because JdbcSink and JdbcSinkConnector already mean Confluent's sink.
    Plugin(
        "DebeziumJdbcSink", "moldau.connect.sql.sink.debezium:DebeziumSqlSink", (f"{_DEBEZIUM}.jdbc.JdbcSinkConnector",)
    ),
    _built_in("PostgresConnector", "cdc.postgresql.source:PostgresSource", f"{_DEBEZIUM}.postgresql.PostgresConnector"),
    _built_in("MySqlConnector", "cdc.mysql.source:MySqlSource", f"{_DEBEZIUM}.mysql.MySqlConnector"),
    _built_in("MariaDbConnector", "cdc.mysql.source:MariaDbSource", f"{_DEBEZIUM}.mariadb.MariaDbConnector"),
    _built_in("FileStreamSink", "files.sink:FileSink", f"{_KAFKA}.file.FileStreamSinkConnector"),
    _built_in("JournaldSource", "journald.source:JournaldSource"),
    _built_in("SyslogSource", "listeners.syslog:SyslogSource"),
    _built_in("HttpSource", "listeners.http:HttpSource"),
    _built_in("OtlpSource", "listeners.otlp:OtlpSource"),
    _built_in("ForwardSource", "listeners.forward:ForwardSource"),
    _built_in("HttpSink", "web.http_sink:HttpSink"),
    _built_in("OtlpSink", "web.otlp_sink:OtlpSink"),
    _built_in(
        "ElasticsearchSink",
        "web.elasticsearch:ElasticsearchSink",
        f"{_CONFLUENT}.elasticsearch.ElasticsearchSinkConnector",
        "OpenSearchSink",
    ),
    _built_in("S3Sink", "s3.sink:S3Sink", f"{_CONFLUENT}.s3.S3SinkConnector"),
    _built_in("IcebergSink", "iceberg.sink:IcebergSink", "org.apache.iceberg.connect.IcebergSinkConnector"),
)


def find(name: str, built_in: tuple[Plugin, ...] = BUILT_IN) -> type[Connector]:
    """Return the class that a value of `connector.class` names, or raise BadSettings."""
    name = name.strip()  # a properties file keeps the spaces at the end of a line
    for plugin in built_in:
        if name in (plugin.name, *plugin.aliases):
            return load(plugin.target)
    if ":" in name:
        return load(name)
    packaged = installed()
    targets = [plugin.target for plugin in packaged if name in (plugin.name, *plugin.aliases)]
    if len(targets) > 1:
        raise _bad(f"several installed packages have a connector {name}; name one of {', '.join(targets)}")
    if targets:
        return load(targets[0])
    known = ", ".join(plugin.name for plugin in (*built_in, *packaged))
    raise _bad(f"unknown connector {name!r}; available: {known or 'none'}, or your own as MODULE:CLASS")


def installed() -> list[Plugin]:
    """Return the connectors of installed packages. Several entry points for one class become its aliases."""
    names: dict[str, list[str]] = {}
    for entry in entry_points(group=ENTRY_POINTS):
        names.setdefault(f"{entry.module}:{entry.attr}", []).append(entry.name)
    return [Plugin(min(aliases, key=len), target, tuple(aliases)) for target, aliases in sorted(names.items())]


def loadable() -> Iterator[tuple[Plugin, type[Connector]]]:
    """Yield each connector with its class, skipping connectors that cannot be imported."""
    for plugin in (*BUILT_IN, *installed()):
        with suppress(MoldauError):
            yield plugin, load(plugin.target)


def is_same_plugin(one: str, other: str) -> bool:
    """Return whether two values of `connector.class` mean the same connector."""
    return one == other or any({one, other} <= {plugin.name, *plugin.aliases} for plugin in (*BUILT_IN, *installed()))


def load(target: str) -> type[Connector]:
    """Import the connector class MODULE:CLASS. Raise BadSettings if that fails or it is not a connector."""
    module, _, name = target.partition(":")
    if not module or module.startswith("."):
        raise _bad(f"{target!r} is not MODULE:CLASS")
    try:
        kind = getattr(importlib.import_module(module), name, None)
    except MoldauError:
        raise
    except Exception as error:  # noqa: BLE001 - a user's module may raise anything
        raise _bad(describe_import_error(module, error)) from None
    if not isinstance(kind, type) or not issubclass(kind, SourceConnector | SinkConnector):
        raise _bad(f"{target} is neither a SourceConnector nor a SinkConnector")
    return kind


def _bad(why: str) -> BadSettings:
    return BadSettings({"connector.class": why})
