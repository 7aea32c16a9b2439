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
from moldau.worker.user_code import describe_user_error

ENTRY_POINTS = "moldau.connectors"


class Plugin(NamedTuple):
    """`target` is MODULE:CLASS. `aliases` are the names in Kafka Connect configurations."""

    name: str
    target: str
    aliases: tuple[str, ...] = ()


BUILT_IN: tuple[Plugin, ...] = (
    Plugin(
        "FileStreamSource",
        "moldau.connect.files.source:FileSource",
        ("org.apache.kafka.connect.file.FileStreamSourceConnector", "FileStreamSourceConnector"),
    ),
    Plugin(
        "JdbcSource",
        "moldau.connect.sql.source.connector:SqlSource",
        ("io.confluent.connect.jdbc.JdbcSourceConnector", "JdbcSourceConnector"),
    ),
    Plugin(
        "JdbcSink",
        "moldau.connect.sql.sink.connector:SqlSink",
        ("io.confluent.connect.jdbc.JdbcSinkConnector", "JdbcSinkConnector"),
    ),
    Plugin(
        "DebeziumJdbcSink",
        "moldau.connect.sql.sink.debezium:DebeziumSqlSink",
        ("io.debezium.connector.jdbc.JdbcSinkConnector",),
    ),
    Plugin(
        "PostgresConnector",
        "moldau.connect.cdc.postgresql.source:PostgresSource",
        ("io.debezium.connector.postgresql.PostgresConnector", "Postgres"),
    ),
    Plugin(
        "MySqlConnector",
        "moldau.connect.cdc.mysql.source:MySqlSource",
        ("io.debezium.connector.mysql.MySqlConnector", "MySql"),
    ),
    Plugin(
        "MariaDbConnector",
        "moldau.connect.cdc.mysql.source:MariaDbSource",
        ("io.debezium.connector.mariadb.MariaDbConnector", "MariaDb"),
    ),
    Plugin(
        "FileStreamSink",
        "moldau.connect.files.sink:FileSink",
        ("org.apache.kafka.connect.file.FileStreamSinkConnector", "FileStreamSinkConnector"),
    ),
    Plugin("JournaldSource", "moldau.connect.journald.source:JournaldSource"),
    Plugin("SyslogSource", "moldau.connect.listeners.syslog:SyslogSource"),
    Plugin("HttpSource", "moldau.connect.listeners.http:HttpSource"),
    Plugin("OtlpSource", "moldau.connect.listeners.otlp:OtlpSource"),
    Plugin("ForwardSource", "moldau.connect.listeners.forward:ForwardSource"),
    Plugin("HttpSink", "moldau.connect.web.http_sink:HttpSink"),
    Plugin("OtlpSink", "moldau.connect.web.otlp_sink:OtlpSink"),
    Plugin(
        "ElasticsearchSink",
        "moldau.connect.web.elasticsearch:ElasticsearchSink",
        (
            "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector",
            "ElasticsearchSinkConnector",
            "OpenSearchSink",
        ),
    ),
    Plugin("S3Sink", "moldau.connect.s3.sink:S3Sink", ("io.confluent.connect.s3.S3SinkConnector", "S3SinkConnector")),
)


def find(name: str, built_in: tuple[Plugin, ...] = BUILT_IN) -> type[Connector]:
    """The class that `connector.class` means. Raises BadSettings."""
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
    """The connectors of installed packages. Further entry points for the same class are its aliases."""
    names: dict[str, list[str]] = {}
    for entry in entry_points(group=ENTRY_POINTS):
        names.setdefault(f"{entry.module}:{entry.attr}", []).append(entry.name)
    return [Plugin(min(own, key=len), target, tuple(own)) for target, own in sorted(names.items())]


def loadable() -> Iterator[tuple[Plugin, type[Connector]]]:
    """The connectors that can run here. One that cannot be imported says why when it is used."""
    for plugin in (*BUILT_IN, *installed()):
        with suppress(MoldauError):
            yield plugin, load(plugin.target)


def is_same_plugin(one: str, other: str) -> bool:
    """Whether two values of `connector.class` mean the same connector."""
    return one == other or any({one, other} <= {plugin.name, *plugin.aliases} for plugin in (*BUILT_IN, *installed()))


def load(target: str) -> type[Connector]:
    """The class MODULE:CLASS. Raises BadSettings."""
    module, _, name = target.partition(":")
    if not module or module.startswith("."):
        raise _bad(f"{target!r} is not MODULE:CLASS")
    try:
        found = getattr(importlib.import_module(module), name, None)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module}.".startswith(f"{error.name}."):
            raise _bad(f"{module} needs {error.name or error}, which is not installed") from None
        raise _bad(f"module {module} was not found in the current directory or among installed packages") from None
    except MoldauError:
        raise
    except Exception as error:  # noqa: BLE001 - a user's module may raise anything
        raise _bad(f"{module} cannot be imported: {describe_user_error(error)}") from None
    if not isinstance(found, type) or not issubclass(found, SourceConnector | SinkConnector):
        raise _bad(f"{target} is neither a SourceConnector nor a SinkConnector")
    return found


def _bad(why: str) -> BadSettings:
    return BadSettings({"connector.class": why})
