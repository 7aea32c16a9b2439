"""Pins each set of defaults, as the parts read it. `test_recorded_outputs.py` pins all defaults without a set.

After a release, never edit its set here. A new row belongs in the next set.
"""

import msgspec
import pytest

from moldau.cli.common.masking_options import masking_rules
from moldau.cli.services.console import _logout_url_max
from moldau.client.config import Connection
from moldau.connect.iceberg.sink import IcebergSink
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.connector_defaults import with_defaults
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.settings import declared
from moldau.core.base.defaults import NEW_DEFAULTS, SETS, VARIABLE, Part, supplied_settings
from moldau.core.base.options import table
from moldau.core.config.node_config import options_of_node
from moldau.core.config.sources import load
from moldau.eventstore import MemoryLog, ProcessManager, Store, Subscription
from moldau.sql.postgres.protocol.settings import DEFAULTS
from moldau.streams.runtime.config import StreamsConfig, split_settings
from tests.compatibility.record import read_recording

pytestmark = pytest.mark.essential

OLD = {
    "broker": {
        "default.replication.factor": 1,
        "moldau.new.topic.min.insync.replicas": 1,
        "moldau.oauthbearer.tenant.claim.required": False,
        "moldau.oauthbearer.password.users.allowed": True,
        "moldau.mirror.protect.local.tenants": False,
        "moldau.sasl.sessions.end.with.credential": False,
        "moldau.audit.authorization.origins": False,
        "moldau.cut.off.disconnect.clients": False,
        "moldau.health.require.spare.replicas": False,
        "moldau.transaction.offsets.by.topic.id": False,
    },
    "SQL port": {"dialect": "duckdb", "follow-origins": False},
    "console": {"follow-origins": False, "oidc-max-logout-url": 0},
    "stream program": {
        "moldau.dead.letters.timestamp": "record",
        "moldau.late.records": "drop",
        "moldau.grace.ms": 0,
        "moldau.revise.bytes": 64 << 20,
        "moldau.await.quiet.partitions": True,
        "moldau.late.records.keep": False,
        "moldau.output.ahead.ms": 1 << 60,
        "moldau.rebuild.windows": "keep",
        "moldau.window.keys": False,
        "moldau.await.old.version": False,
        "moldau.incomplete.tables": "report",
    },
    "event store": {"scope_correlation_ids": "False"},
    "subscription": {
        "scope_ids": "False",
        "keep_checkpoints": "0",
        "await_unknown_types": "False",
        "require-unique-name": "false",
        "target-address": "command",
    },
    "Connector": {"moldau.masks.strict": False},
    "ParserSettings": {
        "parser.syslog.json": False,
        "parser.status.errors": False,
        "parser.text.levels": False,
        "parser.text.times": False,
    },
    "FileSource": {
        "multiline.split.crashes": False,
        "files.missing.degrade": False,
        "files.modified.time": False,
        "multiline.auto": False,
        "container.auto": False,
    },
    "JournaldSource": {"multiline.auto": False},
    "ListenerSource": {"multiline.auto": False},
    "CaptureSource": {
        "moldau.topics.keep.rows": False,
        "moldau.empty.topics.enabled": False,
        "moldau.gaps.degrade": False,
        "moldau.record.max.bytes": 0,
    },
    "PostgresSource": {"moldau.own.setup": False},
    "SqlSource": {"timestamp.delay.interval.ms": 0},
    "BaseSqlSink": {"moldau.copies.strict": False},
    "SinkConnector": {
        "moldau.revisions": "ignore",
        "moldau.incomplete.tables": "report",
        "moldau.declarations": "ignore",
    },
    "S3Sink": {"timestamp.extractor": "Wallclock", "moldau.stable.columns": False},
    "IcebergSink": {"moldau.stable.columns": False, "moldau.catalog.security": False},
}
PINNED = {
    "": OLD,
    "0.6": OLD,
    "0.7": {
        "broker": {
            "default.replication.factor": -1,
            "moldau.new.topic.min.insync.replicas": 2,
            "moldau.oauthbearer.tenant.claim.required": True,
            "moldau.oauthbearer.password.users.allowed": False,
            "moldau.mirror.protect.local.tenants": True,
            "moldau.sasl.sessions.end.with.credential": True,
            "moldau.audit.authorization.origins": True,
            "moldau.cut.off.disconnect.clients": True,
            "moldau.health.require.spare.replicas": True,
            "moldau.transaction.offsets.by.topic.id": True,
        },
        "SQL port": {"dialect": "postgres", "follow-origins": True},
        "console": {"follow-origins": True, "oidc-max-logout-url": 2000},
        "stream program": {
            "moldau.dead.letters.timestamp": "failure",
            "moldau.late.records": "revise",
            "moldau.grace.ms": 5000,
            "moldau.revise.bytes": 256 << 20,
            "moldau.await.quiet.partitions": False,
            "moldau.late.records.keep": True,
            "moldau.output.ahead.ms": 3_600_000,
            "moldau.rebuild.windows": "revise",
            "moldau.window.keys": True,
            "moldau.await.old.version": True,
            "moldau.incomplete.tables": "stop",
        },
        "event store": {"scope_correlation_ids": "True"},
        "subscription": {
            "scope_ids": "True",
            "keep_checkpoints": "10000",
            "await_unknown_types": "True",
            "require-unique-name": "true",
            "target-address": "own",
        },
        "Connector": {"moldau.masks.strict": True},
        "ParserSettings": {
            "parser.syslog.json": True,
            "parser.status.errors": True,
            "parser.text.levels": True,
            "parser.text.times": True,
        },
        "FileSource": {
            "multiline.split.crashes": True,
            "files.missing.degrade": True,
            "files.modified.time": True,
            "multiline.auto": True,
            "container.auto": True,
        },
        "JournaldSource": {"multiline.auto": True},
        "ListenerSource": {"multiline.auto": True},
        "CaptureSource": {
            "moldau.topics.keep.rows": True,
            "moldau.empty.topics.enabled": True,
            "moldau.gaps.degrade": True,
            "moldau.record.max.bytes": 32 << 20,
        },
        "PostgresSource": {"moldau.own.setup": True},
        "SqlSource": {"timestamp.delay.interval.ms": 5000},
        "BaseSqlSink": {"moldau.copies.strict": True},
        "SinkConnector": {
            "moldau.revisions": "apply",
            "moldau.incomplete.tables": "stop",
            "moldau.declarations": "apply",
        },
        "S3Sink": {"timestamp.extractor": "Record", "moldau.stable.columns": True},
        "IcebergSink": {"moldau.stable.columns": True, "moldau.catalog.security": True},
    },
}


def effective_settings(name, masks):
    """Return all settings of each part that sets nothing, while the variable names the set."""
    given = load(options_of_node({}), flags={}, environment={VARIABLE: name}, files=(), mode={}).values
    broker = {key: row.default for key, row in options_of_node(given).items()}
    program = split_settings(Connection("", {}))[0]
    required = {"name": "lake", "connector.class": "S3Sink", "topics": "logs", "s3.bucket.name": "lake"}
    config = validate_config(required, WorkerSettings({}))
    sink = config.make()
    jdbc = {"name": "table", "connector.class": "JdbcSink", "topics": "logs", "connection.url": "jdbc:sqlite:a.db"}
    iceberg = with_defaults(IcebergSink, {"iceberg.tables": "lake.logs", "iceberg.catalog.uri": "sqlite://"}, None)
    files = {"name": "logs", "connector.class": "FileStreamSource", "file": "app.log", "topic": "logs"}
    file_source = validate_config(files, WorkerSettings({})).make()
    journal = validate_config(
        {"name": "journal", "connector.class": "JournaldSource", "topic": "logs"}, WorkerSettings({})
    ).make()
    listener = validate_config(
        {"name": "syslog", "connector.class": "SyslogSource", "topic": "logs"}, WorkerSettings({})
    ).make()
    database = dict.fromkeys(["database.hostname", "database.dbname", "database.user", "topic.prefix"], "shop")
    capture = validate_config(
        {"name": "shop", "connector.class": "PostgresConnector", **database}, WorkerSettings({})
    ).make()
    polled = {"name": "rows", "connector.class": "JdbcSource", "connection.url": "jdbc:sqlite:a.db", "mode": "bulk"}
    sql_source = validate_config(polled, WorkerSettings({})).make()
    lines = {"name": "lines", "connector.class": "FileStreamSource", "file": "a.log", "topic": "logs", "parser": "auto"}
    parser = validate_config(lines, WorkerSettings({})).make()
    store = Store("orders", {"placed": msgspec.defstruct("Placed", [])}, log=MemoryLog())
    return {
        "broker": broker,
        "event store": {"scope_correlation_ids": str(bool(store._correlations.of("order-1", "place")))},
        "subscription": {"target-address": "command", "keep_checkpoints": "0", "require-unique-name": "false"}
        | supplied_settings(store.parts.defaults, Part.SUBSCRIPTION)
        | {"scope_ids": str(Subscription("mails")._id_scope(store).is_on)}
        | {"await_unknown_types": str(ProcessManager("bills")._unknown_types.are_awaited_in(store.parts))},
        "ParserSettings": {key: parser.settings[key] for key in OLD["ParserSettings"]},
        "SQL port": {"dialect": DEFAULTS["moldau.dialect"]}
        | supplied_settings(name, Part.SQL_PORT)
        | {"follow-origins": masking_rules(masks, None, name, Part.SQL_PORT).follows_origins},
        "console": {
            "follow-origins": masking_rules(masks, None, name, Part.CONSOLE).follows_origins,
            "oidc-max-logout-url": _logout_url_max(None) or 0,
        },
        "Connector": {"moldau.masks.strict": config.common.has_strict_masks},
        "FileSource": {key: file_source.settings[key] for key in OLD["FileSource"]},
        "JournaldSource": {"multiline.auto": journal.settings["multiline.auto"]},
        "ListenerSource": {"multiline.auto": listener.settings["multiline.auto"]},
        "stream program": {key: getattr(program, row.field) for key, row in table(StreamsConfig).items()},
        **{part: {key: capture.settings[key] for key in OLD[part]} for part in ("CaptureSource", "PostgresSource")},
        "SqlSource": {"timestamp.delay.interval.ms": sql_source.delay_ms},
        "BaseSqlSink": {"moldau.copies.strict": validate_config(jdbc, WorkerSettings({})).make().is_strict},
        "SinkConnector": {
            "moldau.revisions": config.common.revisions,
            "moldau.declarations": config.common.declarations,
            "moldau.incomplete.tables": config.common.incomplete_tables,
        },
        "IcebergSink": {
            key: iceberg.get(key) == "true" for key in ("moldau.stable.columns", "moldau.catalog.security")
        },
        "S3Sink": {key: sink.settings[key] for key in declared(type(sink))},
    }


@pytest.mark.parametrize("name", ["", *SETS])
def test_a_set_changes_exactly_its_pinned_settings(name, monkeypatch, tmp_path):
    masks = tmp_path / "masks.toml"
    masks.write_text('[[mask]]\ntopics = ["customers"]\nvalue = ["email"]\n')
    monkeypatch.setenv(VARIABLE, "")
    without_set = effective_settings("", masks)
    monkeypatch.setenv(VARIABLE, name)
    expected = {part: settings | PINNED[name][part] for part, settings in without_set.items()}
    assert effective_settings(name, masks) == expected


def test_the_table_states_the_defaults_of_the_last_release():
    """`moldau defaults` prints these values as the settings that keep today's behaviour."""
    released = read_recording("settings")
    for row in NEW_DEFAULTS:
        old = OLD[row.part][row.key]
        assert row.old == (str(old).lower() if isinstance(old, bool) else str(old))
        assert released.get(row.part, {}).get(row.key, old) == old
