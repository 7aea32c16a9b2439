"""The settings of the worker and those that all connectors have; what is left belongs to the connector's class.

Names and meanings are Kafka Connect's. Nothing is ignored in a connector's configuration: what is not served is an
error under its name. Of the worker's settings, those that have no meaning here are named in a warning, so that a file
made for Kafka Connect can be used.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from moldau.client.config import from_java
from moldau.connect import converters
from moldau.connect.connector import Connector, SourceConnector
from moldau.connect.converters import Converter
from moldau.connect.plugins import find
from moldau.connect.providers import Providers
from moldau.connect.settings import BadSettings, Setting, declared, parse_settings
from moldau.worker.http import JSON_DEPTH_CEILING, JSON_DEPTH_MAX

# Of Kafka Connect's workers that share their work over a cluster, or of Java.
_WITHOUT_MEANING = frozenset(
    {
        *("access.control.allow.methods", "access.control.allow.origin", "admin.listeners", "client.dns.lookup"),
        *("config.storage.partitions", "config.storage.replication.factor", "config.storage.topic"),
        *("connect.protocol", "connector.client.config.override.policy", "heartbeat.interval.ms"),
        *("metadata.max.age.ms", "metric.reporters", "metrics.num.samples", "metrics.recording.level"),
        *("metrics.sample.window.ms", "offset.storage.file.filename", "plugin.discovery", "plugin.path"),
        *("rebalance.timeout.ms", "rest.advertised.host.name", "rest.advertised.listener", "rest.advertised.port"),
        *("scheduled.rebalance.max.delay.ms", "session.timeout.ms", "status.storage.partitions"),
        *("status.storage.replication.factor", "status.storage.topic", "topic.creation.enable"),
        *("topic.tracking.allow.reset", "topic.tracking.enable", "worker.sync.timeout.ms", "worker.unsync.backoff.ms"),
    }
)
# Java's name -> librdkafka's, of producers and consumers.
_RENAMED = {"max.request.size": "message.max.bytes", "fetch.max.wait.ms": "fetch.wait.max.ms"}
MAX_POLL_RECORDS = "max.poll.records"  # librdkafka has none: the sink's task sees to it

_CLIENT = ("sasl.", "security.", "ssl.", "bootstrap.servers", "client.id", "request.timeout.ms", "retry.backoff.ms")


class WorkerSettings:
    """What `moldau connect run` takes in a file of its own."""

    group = Setting("group.id", str, "connect", doc="The first part of the transactional ids of sources.")
    key_converter = Setting("key.converter", str, None, doc="The converter of keys; text if there is none.")
    value_converter = Setting(
        "value.converter", str, None, doc="The converter of values; JSON without schemas if there is none."
    )
    offsets_topic = Setting(
        "offset.storage.topic", str, "connect-offsets", doc="The topic with the sources' positions."
    )
    offsets_partitions = Setting("offset.storage.partitions", int, 25, least=1, doc="Its partitions, if it is made.")
    offsets_replicas = Setting(
        "offset.storage.replication.factor",
        int,
        -1,
        least=-1,
        doc="Its replicas, if it is created; -1 is three, brokers permitting.",
    )
    commit_ms = Setting(
        "offset.flush.interval.ms", int, 1000, least=1, doc="How often sinks commit, and sources without transactions."
    )
    exactly_once = Setting(
        "exactly.once.source.support",
        str,
        "enabled",
        allowed=["enabled", "disabled"],
        doc="Whether records and positions are stored in one transaction.",
    )
    listeners = Setting("listeners", str, "http://127.0.0.1:8083", doc="Where the REST API listens.")
    json_depth_max = Setting(
        "moldau.rest.json.depth.max",
        int,
        JSON_DEPTH_MAX,
        least=10,
        most=JSON_DEPTH_CEILING,
        doc="How deeply the JSON of a REST request may be nested.",
    )
    stop_ms = Setting(
        "task.shutdown.graceful.timeout.ms", int, 25_000, least=0, doc="How long tasks may take to end, at most."
    )
    restart_ms = Setting(
        "moldau.restart.delay.ms", int, 1000, least=1, doc="The wait before a failed task's first restart."
    )
    restart_max_ms = Setting(
        "moldau.restart.delay.max.ms", int, 60_000, least=1, doc="The longest wait between restarts."
    )

    def __init__(self, given: Mapping[str, str]) -> None:
        """Raises BadSettings."""
        self.providers = Providers(_starting(given, "config.providers"))
        given = self.providers.resolve(given)
        self.names_offsets_topic = "offset.storage.topic" in given
        self.ignored = sorted(_WITHOUT_MEANING & given.keys())
        self.client = {name: value for name, value in given.items() if name.startswith(_CLIENT)}
        self.converters = {each: _under(given, f"{each}.converter.") for each in ("key", "value")}
        self.producer = _under(given, "producer.")
        self.consumer = _under(given, "consumer.")
        parts = ("config.providers", "key.converter.", "value.converter.", "producer.", "consumer.")
        own = {
            name: value
            for name, value in given.items()
            if not name.startswith((*parts, *_CLIENT)) and name not in _WITHOUT_MEANING
        }
        self.settings: Mapping[str, Any] = parse_settings(declared(type(self)), own, "a worker")
        for side in ("key", "value"):
            self.converter(side, None, {})

    def converter(self, side: str, name: str | None, settings: Mapping[str, str]) -> Converter:
        """A connector's converter: its own, or the worker's. Raises BadSettings."""
        if name is None:
            name, settings = self.settings[f"{side}.converter"], {**self.converters[side], **settings}
        if name is None:
            plain = {"schemas.enable": "false", "decimal.format": "NUMERIC"}
            name, settings = (
                ("StringConverter", settings) if side == "key" else ("JsonConverter", {**plain, **settings})
            )
        try:
            return converters.make(name, settings)
        except BadSettings as bad:
            start = f"{side}.converter"
            raise BadSettings({f"{start}.{key}" if key else start: why for key, why in bad.problems.items()}) from None


class _Common:
    connector_name = Setting("name", str, doc="The connector's name.")
    connector_class = Setting("connector.class", str, doc="Which connector it is.")
    tasks_max = Setting("tasks.max", int, 1, least=1, most=1000, doc="How many tasks it may have.")
    key_converter = Setting("key.converter", str, None, doc="The converter of keys, instead of the worker's.")
    value_converter = Setting("value.converter", str, None, doc="The converter of values, instead of the worker's.")
    tolerance = Setting(
        "errors.tolerance",
        str,
        "none",
        allowed=["none", "all"],
        doc="Whether a record that cannot be converted or written stops the connector, or is passed over.",
    )
    log_errors = Setting("errors.log.enable", bool, False, doc="Whether each record that is passed over is logged.")
    log_records = Setting("errors.log.include.messages", bool, False, doc="Whether keys and values are logged with it.")

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self.settings = settings


class SourceSettings(_Common):
    """What every source has."""

    support = Setting(
        "exactly.once.support",
        str,
        "requested",
        allowed=["requested", "required"],
        doc="required: do not start without exactly.once.source.support=enabled.",
    )
    boundary = Setting(
        "transaction.boundary",
        str,
        "interval",
        allowed=["interval", "poll"],
        doc="Whether a transaction has the batches of an interval, or a single one.",
    )
    interval_ms = Setting("transaction.boundary.interval.ms", int, 100, least=1, doc="The length of the interval.")


class SinkSettings(_Common):
    """What every sink has."""

    topics = Setting("topics", list[str], [], doc="The topics to read.")
    pattern = Setting("topics.regex", str, None, doc="The topics to read, as a regular expression of the whole name.")
    dead_letters = Setting(
        "errors.deadletterqueue.topic.name", str, None, doc="The topic that gets the records that are passed over."
    )
    dead_replicas = Setting(
        "errors.deadletterqueue.topic.replication.factor",
        int,
        -1,
        least=-1,
        doc="Its replicas, if it is created; -1 is three, brokers permitting.",
    )
    dead_headers = Setting(
        "errors.deadletterqueue.context.headers.enable", bool, False, doc="Whether headers say what went wrong."
    )


@dataclass(frozen=True)
class ConnectorConfig:
    """A checked configuration. `given` is as the user wrote it, placeholders included."""

    name: str
    given: Mapping[str, str]
    kind: type[Connector]
    common: SourceSettings | SinkSettings
    own: Mapping[str, str]
    key_converter: Converter
    value_converter: Converter
    client: Mapping[str, str]  # of its producer or consumer, in librdkafka's names

    @property
    def is_source(self) -> bool:
        return issubclass(self.kind, SourceConnector)

    @property
    def tasks(self) -> int:
        """A source has one task; the partitions of a sink's topics are shared by as many as it may have."""
        return 1 if self.is_source else self.common.tasks_max

    def make(self) -> Connector:
        return self.kind(self.name, self.own)


def check(given: Mapping[str, str], worker: WorkerSettings) -> ConnectorConfig:
    """The configuration of a connector. Raises BadSettings with everything that is wrong, and opens nothing."""
    if "connector.class" not in given:
        raise BadSettings({"connector.class": "it is missing; it says which connector this is"})
    if not given.get("name"):
        raise BadSettings({"name": "it is missing; every connector has one"})
    resolved = worker.providers.resolve(given)
    kind = find(resolved["connector.class"])
    is_source = issubclass(kind, SourceConnector)
    group: type[SourceSettings | SinkSettings] = SourceSettings if is_source else SinkSettings
    client = "producer.override." if is_source else "consumer.override."
    prefixes = ("key.converter.", "value.converter.", client)
    known = declared(group)
    common = {name: value for name, value in resolved.items() if name in known}
    own = {name: value for name, value in resolved.items() if name not in known and not name.startswith(prefixes)}
    problems: dict[str, str] = {}
    settings = None
    try:
        settings = group(parse_settings(known, common, "a connector"))
    except BadSettings as bad:
        problems |= bad.problems
    try:
        kind(resolved["name"], own).stop()
    except BadSettings as bad:
        problems |= {name: _not_served(name, why) for name, why in bad.problems.items()}
    made: dict[str, Converter] = {}
    for side in ("key", "value"):
        try:
            made[side] = worker.converter(
                side, resolved.get(f"{side}.converter"), _under(resolved, f"{side}.converter.")
            )
        except BadSettings as bad:
            problems |= bad.problems
    if settings is not None:
        problems |= _together(settings, worker)
    if problems or settings is None:
        raise BadSettings(problems)
    overrides = {**(worker.producer if is_source else worker.consumer), **_under(resolved, client)}
    librdkafka = _client_settings(overrides, client)
    return ConnectorConfig(resolved["name"], dict(given), kind, settings, own, made["key"], made["value"], librdkafka)


def _client_settings(overrides: Mapping[str, str], start: str) -> dict[str, str]:
    """Java's settings of a producer or consumer as librdkafka's."""
    try:
        found = {_RENAMED.get(name, name): value for name, value in from_java(overrides).items()}
    except ValueError as error:
        raise BadSettings({f"{start}*": str(error)}) from None
    if found:
        from confluent_kafka import KafkaException, Producer

        for name, value in found.items():
            if name == MAX_POLL_RECORDS:
                continue
            try:
                Producer({name: value, "log_level": "0"})
            except KafkaException as error:
                raise BadSettings({start + name: error.args[0].str()}) from None
    return found


# What Kafka Connect has for every connector and we do not serve.
_OF_KAFKA = (
    *("transforms", "predicates", "header.converter", "config.action.reload", "errors.retry.", "topic.creation."),
    *("offsets.storage.topic", "admin.override.", "producer.override.", "consumer.override.", "tasks.max.enforce"),
    *("connector.plugin.version", "key.converter.plugin.version", "value.converter.plugin.version"),
)


def _not_served(name: str, why: str) -> str:
    return "Moldau does not serve this setting of Kafka Connect; remove it" if name.startswith(_OF_KAFKA) else why


def _together(settings: SourceSettings | SinkSettings, worker: WorkerSettings) -> dict[str, str]:
    if isinstance(settings, SourceSettings):
        if settings.support == "required" and worker.exactly_once == "disabled":
            return {"exactly.once.support": "it is required, and the worker has exactly.once.source.support=disabled"}
        return {}
    problems = {}
    if bool(settings.topics) == (settings.pattern is not None):
        problems["topics"] = "a sink needs either topics or topics.regex"
    if settings.dead_letters is not None and settings.tolerance == "none":
        problems["errors.deadletterqueue.topic.name"] = "it gets records only with errors.tolerance=all"
    if settings.dead_letters in settings.topics:
        problems["errors.deadletterqueue.topic.name"] = "the sink reads this topic itself"
    return problems


def _starting(given: Mapping[str, str], start: str) -> dict[str, str]:
    return {name: value for name, value in given.items() if name.startswith(start)}


def _under(given: Mapping[str, str], start: str) -> dict[str, str]:
    """The settings that begin with `start`, without it."""
    return {name.removeprefix(start): value for name, value in given.items() if name.startswith(start)}
