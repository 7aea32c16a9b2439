"""Worker settings, and the settings common to all connectors. Names and meanings are Kafka Connect's.

An unsupported connector setting is an error, never ignored. Worker settings that do not apply here only cause a
warning, so that a file written for Kafka Connect can be used.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from moldau.client.config import from_java
from moldau.client.connector_secrets import hide_value, secret_values
from moldau.connect import converters
from moldau.connect.connector import Connector, SourceConnector
from moldau.connect.converters import Converter
from moldau.connect.runtime.plugins import find
from moldau.connect.settings import BadSettings, Secret, Setting, declared, parse_settings, password_names
from moldau.core.base import config_providers
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.base.options import HIDDEN
from moldau.security.redaction import Redactor
from moldau.worker.listener import ListenerSecurity
from moldau.worker.rest import JSON_DEPTH_CEILING, JSON_DEPTH_MAX

# Settings of Kafka Connect's distributed mode, or of the JVM.
_IGNORED = frozenset(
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
MAX_POLL_RECORDS = "max.poll.records"  # librdkafka has no such setting: the sink task enforces it

_CLIENT = ("sasl.", "security.", "ssl.", "bootstrap.servers", "client.id", "request.timeout.ms", "retry.backoff.ms")

_QUOTED_VALUE = re.compile(r"Invalid value .*(?<=['\"\d]): ", re.DOTALL)

_PROVIDERS = {"file": "FileConfigProvider", "directory": "DirectoryConfigProvider", "env": "EnvVarConfigProvider"}


class WorkerSettings:
    """The worker's own settings file for `moldau connect run`."""

    group = Setting("group.id", str, "connect", doc="The prefix of sources' transactional ids.")
    key_converter = Setting("key.converter", str, None, doc="The key converter; by default StringConverter.")
    value_converter = Setting("value.converter", str, None, doc="The value converter; by default JSON without schemas.")
    offsets_topic = Setting("offset.storage.topic", str, "connect-offsets", doc="The topic that stores source offsets.")
    offsets_partitions = Setting("offset.storage.partitions", int, 25, least=1, doc="Its partitions, if it is created.")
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
        doc="Whether records and source offsets are written in one transaction.",
    )
    listeners = Setting("listeners", str, "http://127.0.0.1:8083", doc="Where the REST API listens.")
    certificate = Setting(
        "listeners.https.ssl.keystore.location",
        str,
        "",
        doc="For https: a PEM file with key and certificate, or a directory with tls.key and tls.crt.",
    )
    certificate_type = Setting("listeners.https.ssl.keystore.type", str, "PEM", allowed=["PEM"], doc="Its format.")
    key_password = Setting("listeners.https.ssl.key.password", Secret, None, doc="The password of its key.")
    login = Setting("moldau.rest.login", bool, False, doc="Whether REST callers log in as users of the cluster.")
    names = Setting("moldau.rest.names", list[str], [], doc="Host names that REST callers may use without a login.")
    json_depth_max = Setting(
        "moldau.rest.json.depth.max",
        int,
        JSON_DEPTH_MAX,
        least=10,
        most=JSON_DEPTH_CEILING,
        doc="How deeply the JSON of a REST request may be nested.",
    )
    stop_ms = Setting(
        "task.shutdown.graceful.timeout.ms", int, 25_000, least=0, doc="The maximum time that tasks get to stop."
    )
    registry_wait_ms = Setting(
        "moldau.once.registry.timeout.ms", int, 60_000, least=0, doc="How long --once waits for a schema registry."
    )
    restart_ms = Setting(
        "moldau.restart.delay.ms", int, 1000, least=1, doc="The wait before a failed task's first restart."
    )
    restart_max_ms = Setting(
        "moldau.restart.delay.max.ms", int, 60_000, least=1, doc="The longest wait between restarts."
    )

    def __init__(self, given: Mapping[str, str]) -> None:
        """Raises BadSettings."""
        self._providers = _providers(_starting(given, "config.providers"))
        written, given = given, self.resolve(given)
        self._secrets = self._secrets_of(written, ())
        self.names_offsets_topic = "offset.storage.topic" in given
        self.ignored = sorted(_IGNORED & given.keys())
        self.client = {name: value for name, value in given.items() if name.startswith(_CLIENT)}
        self.converters = {each: _under(given, f"{each}.converter.") for each in ("key", "value")}
        self.producer = _under(given, "producer.")
        self.consumer = _under(given, "consumer.")
        parts = ("config.providers", "key.converter.", "value.converter.", "producer.", "consumer.")
        own = {
            name: value
            for name, value in given.items()
            if not name.startswith((*parts, *_CLIENT)) and name not in _IGNORED
        }
        self.settings: Mapping[str, Any] = parse_settings(declared(type(self)), own, "a worker")
        for side in ("key", "value"):
            self.converter(side, None, {})

    @property
    def security(self) -> ListenerSecurity:
        password = self.key_password.value if self.key_password else ""
        return ListenerSecurity(self.certificate, self.login, self.names, password)

    def resolve(self, settings: Mapping[str, str]) -> dict[str, str]:
        """The settings with their config provider references replaced. Raises BadSettings."""
        resolved, problems = {}, {}
        for name, text in settings.items():
            try:
                resolved[name] = self._providers.expanded(text)
            except (ConfigError, ValueError) as error:  # the second: a path with a NUL
                problems[name] = str(error)
        if problems:
            raise BadSettings(problems)
        return resolved

    def redactor(self, given: Mapping[str, str], client: Mapping[str, str]) -> Redactor:
        """Removes the secrets of a connector, of this worker and of its `client` settings from a message."""
        passwords: list[str] = []
        with suppress(MoldauError):
            passwords = password_names(find(self._providers.expanded(given.get("connector.class", ""))))
        return Redactor(self._secrets | self._secrets_of(given, passwords) | secret_values(client))

    def _secrets_of(self, settings: Mapping[str, str], passwords: Collection[str]) -> set[str]:
        """Whatever comes from a config provider counts as a secret."""
        found = secret_values(settings, passwords)
        for name, text in settings.items():
            with suppress(ConfigError, ValueError):  # `resolve` reports it
                for value in self._providers.values(text):
                    found |= secret_values({name: value}, [name])
                found |= secret_values({name: self._providers.expanded(text)}, passwords)
        return found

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
            return converters.create_converter(name, settings, is_key=side == "key")
        except BadSettings as bad:
            start = f"{side}.converter"
            raise BadSettings({f"{start}.{key}" if key else start: why for key, why in bad.problems.items()}) from None


def _providers(given: Mapping[str, str]) -> config_providers.ConfigProviders:
    """The providers in `config.providers`, by default file, directory and env. Raises BadSettings."""
    names = [name.strip() for name in given.get("config.providers", "").split(",") if name.strip()]
    texts = {**given, "config.providers": ",".join(names or _PROVIDERS)}
    known = {"config.providers"}
    for name in names or _PROVIDERS:
        key = f"config.providers.{name}.class"
        kind = given.get(key, "" if names else _PROVIDERS[name]).rpartition(".")[2]
        if kind not in _PROVIDERS.values():
            raise BadSettings({key: f"must be one of {', '.join(_PROVIDERS.values())}, not {kind!r}"})
        texts[key] = config_providers.PACKAGE + kind
        parameter = "allowlist.pattern" if kind == _PROVIDERS["env"] else "allowed.paths"
        known |= {key, f"config.providers.{name}.param.{parameter}"}
    if unknown := given.keys() - known:
        raise BadSettings(dict.fromkeys(sorted(unknown), "no provider of config.providers has this setting"))
    return config_providers.ConfigProviders(texts, os.environ, strict=True)


class _CommonSettings:
    connector_name = Setting("name", str, doc="The connector's name.")
    connector_class = Setting("connector.class", str, doc="The connector's class.")
    tasks_max = Setting("tasks.max", int, 1, least=1, most=1000, doc="The maximum number of tasks.")
    key_converter = Setting("key.converter", str, None, doc="Overrides the worker's key converter.")
    value_converter = Setting("value.converter", str, None, doc="Overrides the worker's value converter.")
    tolerance = Setting(
        "errors.tolerance",
        str,
        "none",
        allowed=["none", "all"],
        doc="Whether a record that cannot be converted or written stops the connector, or is skipped.",
    )
    log_errors = Setting("errors.log.enable", bool, False, doc="Whether each skipped record is logged.")
    log_records = Setting("errors.log.include.messages", bool, False, doc="Whether keys and values are logged with it.")

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self.settings = settings


class SourceSettings(_CommonSettings):
    """The settings of every source."""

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


class SinkSettings(_CommonSettings):
    """The settings of every sink."""

    topics = Setting("topics", list[str], [], doc="The topics to read.")
    pattern = Setting("topics.regex", str, None, doc="The topics to read, as a regular expression of the whole name.")
    dead_letters = Setting(
        "errors.deadletterqueue.topic.name", str, None, doc="The topic that receives skipped records."
    )
    dead_replicas = Setting(
        "errors.deadletterqueue.topic.replication.factor",
        int,
        -1,
        least=-1,
        doc="Its replicas, if it is created; -1 is three, brokers permitting.",
    )
    dead_headers = Setting(
        "errors.deadletterqueue.context.headers.enable", bool, False, doc="Whether to add error context headers."
    )


@dataclass(frozen=True)
class ConnectorConfig:
    """A validated configuration. `given` is as the user wrote it, with provider references unresolved."""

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
        """The task count. A source has one task; a sink's tasks share its partitions."""
        return 1 if self.is_source else self.common.tasks_max

    @contextmanager
    def open_converters(self, client_settings: Mapping[str, str]) -> Iterator[None]:
        with closing(self.key_converter), closing(self.value_converter):
            self.key_converter.open(client_settings)
            self.value_converter.open(client_settings)
            yield

    def make(self) -> Connector:
        return self.kind(self.name, self.own)


def validate_config(given: Mapping[str, str], worker: WorkerSettings) -> ConnectorConfig:
    """Validate a connector's configuration without opening anything. Raises BadSettings with all problems."""
    try:
        return _validated(given, worker)
    except BadSettings as bad:
        redactor = worker.redactor(given, {})
        problems = {name: redactor.without_known(why) for name, why in bad.problems.items()}
        for name in problems.keys() & given.keys():
            # Also a value that is too short to search for, or that is quoted only in part.
            if config_providers.is_reference(given[name]) or hide_value(name, given[name]) != given[name]:
                problems[name] = _QUOTED_VALUE.sub(f"Invalid value {HIDDEN}: ", problems[name])
        raise BadSettings(problems) from None


def _validated(given: Mapping[str, str], worker: WorkerSettings) -> ConnectorConfig:
    if "connector.class" not in given:
        raise BadSettings({"connector.class": "missing required setting"})
    if not given.get("name"):
        raise BadSettings({"name": "missing required setting"})
    resolved = worker.resolve(given)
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
        problems |= {name: _explain_unsupported(name, why) for name, why in bad.problems.items()}
    made: dict[str, Converter] = {}
    for side in ("key", "value"):
        try:
            made[side] = worker.converter(
                side, resolved.get(f"{side}.converter"), _under(resolved, f"{side}.converter.")
            )
        except BadSettings as bad:
            problems |= bad.problems
    if settings is not None:
        problems |= _check_combination(settings, worker)
    if problems or settings is None:
        raise BadSettings(problems)
    overrides = {**(worker.producer if is_source else worker.consumer), **_under(resolved, client)}
    librdkafka = _client_settings(overrides, client)
    return ConnectorConfig(resolved["name"], dict(given), kind, settings, own, made["key"], made["value"], librdkafka)


def _client_settings(overrides: Mapping[str, str], start: str) -> dict[str, str]:
    """Translate Java producer or consumer settings to librdkafka's, and validate them."""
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


# Settings that every Kafka Connect connector has and that Moldau does not support.
_UNSUPPORTED = (
    *("transforms", "predicates", "header.converter", "config.action.reload", "errors.retry.", "topic.creation."),
    *("offsets.storage.topic", "admin.override.", "producer.override.", "consumer.override.", "tasks.max.enforce"),
    *("connector.plugin.version", "key.converter.plugin.version", "value.converter.plugin.version"),
)


def _explain_unsupported(name: str, why: str) -> str:
    return "Moldau does not support this Kafka Connect setting; remove it" if name.startswith(_UNSUPPORTED) else why


def _check_combination(settings: SourceSettings | SinkSettings, worker: WorkerSettings) -> dict[str, str]:
    if isinstance(settings, SourceSettings):
        if settings.support == "required" and worker.exactly_once == "disabled":
            return {"exactly.once.support": "it is required, but the worker has exactly.once.source.support=disabled"}
        return {}
    problems = {}
    if bool(settings.topics) == (settings.pattern is not None):
        problems["topics"] = "a sink needs either topics or topics.regex"
    if settings.dead_letters is not None and settings.tolerance == "none":
        problems["errors.deadletterqueue.topic.name"] = "requires errors.tolerance=all"
    if settings.dead_letters in settings.topics:
        problems["errors.deadletterqueue.topic.name"] = "the sink reads this topic itself"
    return problems


def _starting(given: Mapping[str, str], start: str) -> dict[str, str]:
    return {name: value for name, value in given.items() if name.startswith(start)}


def _under(given: Mapping[str, str], start: str) -> dict[str, str]:
    """The settings that begin with `start`, without it."""
    return {name.removeprefix(start): value for name, value in given.items() if name.startswith(start)}
