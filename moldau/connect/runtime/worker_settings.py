"""Defines and parses the settings of a worker, which have Kafka Connect's names and meanings.

Settings that do not apply, such as `plugin.path`, only cause a warning, so that a file written for Kafka Connect can be
used. This module also resolves placeholders such as `${env:NAME}` with the worker's config providers.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

from moldau.client.connector_secrets import secret_values
from moldau.connect import converters
from moldau.connect.converters import Converter
from moldau.connect.runtime.plugins import find
from moldau.connect.settings import (
    BadSettings,
    Secret,
    Setting,
    checking,
    declared,
    parse_settings,
    password_names,
    under,
)
from moldau.connect.transforms.registry import chain_passwords
from moldau.core.base import config_providers, defaults
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.base.java_regex import compile_java
from moldau.security.redaction import Redactor
from moldau.worker.listener import ListenerSecurity
from moldau.worker.liveness.silence_watch import DEFAULT_TIMEOUT_MS
from moldau.worker.rest import JSON_DEPTH_CEILING, JSON_DEPTH_MAX

# These settings are ignored. They concern the JVM, Kafka Connect's rebalance protocol, or its requests between workers.
_IGNORED = frozenset(
    {
        "access.control.allow.methods",
        "access.control.allow.origin",
        "admin.listeners",
        "client.dns.lookup",
        "config.storage.partitions",
        "connect.protocol",
        "connector.client.config.override.policy",
        "metadata.max.age.ms",
        "metric.reporters",
        "metrics.num.samples",
        "metrics.recording.level",
        "metrics.sample.window.ms",
        "offset.storage.file.filename",
        "plugin.discovery",
        "plugin.path",
        "rest.advertised.listener",
        "scheduled.rebalance.max.delay.ms",
        "topic.creation.enable",
        "topic.tracking.allow.reset",
        "topic.tracking.enable",
        "worker.sync.timeout.ms",
        "worker.unsync.backoff.ms",
    }
)
_ONLY_IN_A_CLUSTER = frozenset(
    {
        "config.storage.replication.factor",
        "heartbeat.interval.ms",
        "rebalance.timeout.ms",
        "session.timeout.ms",
        "rest.advertised.host.name",
        "rest.advertised.port",
        "status.storage.partitions",
        "status.storage.replication.factor",
        "status.storage.topic",
    }
)
_ONLY_ALONE = frozenset({"moldau.connectors.file"})
_REPLICAS_DOC = "The replication factor when creating the topic. -1 means up to three."
_CLIENT = (
    "sasl.",
    "security.",
    "ssl.",
    "https.ca.",
    "bootstrap.servers",
    "client.id",
    "request.timeout.ms",
    "retry.backoff.ms",
)

_PROVIDERS = {"file": "FileConfigProvider", "directory": "DirectoryConfigProvider", "env": "EnvVarConfigProvider"}


class WorkerSettings:
    """The worker's own settings file for `moldau connect run`."""

    defaults_name = Setting(
        defaults.SETTING,
        str,
        None,
        allowed=defaults.SETS,
        doc=f"The set of defaults for the connectors. By default, that of the platform file or of {defaults.VARIABLE}.",
    )
    group = Setting(
        "group.id",
        str,
        "connect",
        doc="The cluster's group, and the prefix of transactional ids. Each cluster needs its own group and its own "
        "three topics.",
    )
    config_topic = Setting(
        "config.storage.topic",
        str,
        "",
        doc="The topic through which workers form a cluster. It is compacted, has one partition, and holds "
        "connectors, target states and the assignment.",
    )
    config_replicas = Setting("config.storage.replication.factor", int, -1, least=-1, doc=_REPLICAS_DOC)
    _status_topic = Setting(
        "status.storage.topic",
        str,
        "",
        doc="The compacted topic with a cluster's states, errors and counters; by default `GROUP-status`.",
    )
    status_partitions = Setting(
        "status.storage.partitions", int, 5, least=-1, doc="The partitions of a new status topic."
    )
    status_replicas = Setting("status.storage.replication.factor", int, -1, least=-1, doc=_REPLICAS_DOC)
    session_ms = Setting(
        "session.timeout.ms",
        int,
        8000,
        least=1000,
        most=3_600_000,
        doc="How long a cluster's worker may be silent before its tasks move. It is also the default for the "
        "consumers of sinks.",
    )
    heartbeat_ms = Setting(
        "heartbeat.interval.ms",
        int,
        1000,
        least=1,
        doc="The time between a worker's heartbeats. It may be at most half of the session timeout.",
    )
    rebalance_ms = Setting(
        "rebalance.timeout.ms",
        int,
        60_000,
        least=1,
        most=86_400_000,
        doc="How long a worker's interpreter may hang before the worker leaves the group.",
    )
    advertised_host = Setting(
        "rest.advertised.host.name", str, "", doc="The host in the `worker_id` of statuses; by default the listener's."
    )
    advertised_port = Setting(
        "rest.advertised.port",
        int,
        None,
        least=0,
        most=65_535,
        doc="The port in the `worker_id`; by default the listener's.",
    )
    connectors_file = Setting(
        "moldau.connectors.file",
        str,
        "",
        doc="The file in which a worker without a cluster keeps the connectors that were created through the REST "
        "API. With `none`, they last until the worker stops.",
    )
    key_converter = Setting("key.converter", str, None, doc="The key converter; by default StringConverter.")
    value_converter = Setting("value.converter", str, None, doc="The value converter; by default JSON without schemas.")
    offsets_topic = Setting(
        "offset.storage.topic",
        str,
        "connect-offsets",
        doc="The topic that stores source offsets. A worker that is not authorized for the default uses "
        "`GROUP-offsets`.",
    )
    offsets_partitions = Setting(
        "offset.storage.partitions", int, 25, least=1, doc="The partitions of a new offsets topic."
    )
    offsets_replicas = Setting("offset.storage.replication.factor", int, -1, least=-1, doc=_REPLICAS_DOC)
    commit_ms = Setting(
        "offset.flush.interval.ms", int, 1000, least=1, doc="How often sinks and non-transactional sources commit."
    )
    exactly_once = Setting(
        "exactly.once.source.support",
        str,
        "enabled",
        allowed=["enabled", "disabled"],
        doc="Whether records and source offsets are written in one transaction. With `disabled`, offsets are stored "
        "after the records are acknowledged, so records arrive sooner and a crash repeats some.",
    )
    listeners = Setting(
        "listeners", str, "http://127.0.0.1:8083", doc="Where the REST API listens. `https://` needs a certificate."
    )
    certificate = Setting(
        "listeners.https.ssl.keystore.location",
        str,
        "",
        doc="For https: a PEM file with key and certificate, or a directory with tls.key and tls.crt.",
    )
    certificate_type = Setting(
        "listeners.https.ssl.keystore.type", str, "PEM", allowed=["PEM"], doc="The format of the key store."
    )
    key_password = Setting("listeners.https.ssl.key.password", Secret, None, doc="The private key's password.")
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
    restart_reset_ms = Setting(
        "moldau.restart.reset.ms", int, 30_000, least=1, doc="A task that runs this long has recovered from a failure."
    )
    silence_ms = Setting(
        "moldau.database.silence.ms",
        int,
        DEFAULT_TIMEOUT_MS,
        least=10_000,
        doc="After this time without a response, a connector asks PostgreSQL or MySQL whether its session still works.",
    )

    def __init__(self, given: Mapping[str, str]) -> None:
        """Parse and validate a worker's settings. Raise BadSettings if any is invalid."""
        self._providers = _providers(
            {name: text for name, text in given.items() if name.startswith("config.providers")}
        )
        written = given
        given = self.resolve(given)
        self._secrets = self._secrets_of(written, ())
        self.names_offsets_topic = "offset.storage.topic" in given
        ignored = _IGNORED | (_ONLY_ALONE if given.get("config.storage.topic") else _ONLY_IN_A_CLUSTER)
        self.ignored = sorted(ignored & given.keys())
        self.client = {name: value for name, value in given.items() if name.startswith(_CLIENT)}
        self.converters = {side: under(given, f"{side}.converter.") for side in ("key", "value")}
        self.producer = under(given, "producer.")
        self.consumer = under(given, "consumer.")
        parts = ("config.providers", "key.converter.", "value.converter.", "producer.", "consumer.")
        own = {
            name: value
            for name, value in given.items()
            if not name.startswith((*parts, *_CLIENT)) and name not in ignored
        }
        self.settings: Mapping[str, Any] = parse_settings(declared(type(self)), own, "a worker")
        defaults.chosen_set(self.defaults_name)  # rejects an unknown set in the variable before any connector starts
        for side in ("key", "value"):
            self.converter(side, None, {})
        if self.config_topic:
            self._check_cluster()
            # Sink consumers use the worker's session timeout, so that a dead worker's partitions are free when its
            # tasks start elsewhere.
            session = {"session.timeout.ms": str(self.session_ms), "heartbeat.interval.ms": str(self.heartbeat_ms)}
            if "group.protocol" not in self.consumer:  # with KIP-848, the broker controls these two settings
                self.consumer = session | self.consumer

    def _check_cluster(self) -> None:
        if len({self.config_topic, self.status_topic, self.offsets_topic}) < 3:
            raise BadSettings({"config.storage.topic": "the config, status and offset topics must all be different"})
        if 2 * self.heartbeat_ms > self.session_ms:
            raise BadSettings(
                {"heartbeat.interval.ms": f"must be at most half of session.timeout.ms={self.session_ms}"}
            )
        if not self.group:
            raise BadSettings({"group.id": "a cluster needs one"})

    @property
    def status_topic(self) -> str:
        return self._status_topic or f"{self.group}-status"

    @property
    def security(self) -> ListenerSecurity:
        password = self.key_password.value if self.key_password else ""
        return ListenerSecurity(self.certificate, self.login, self.names, password)

    def resolve(self, settings: Mapping[str, str]) -> dict[str, str]:
        """Return the settings with config provider references resolved. Raise BadSettings if that fails."""
        resolved = {}
        problems = {}
        for name, text in settings.items():
            try:
                resolved[name] = self._providers.expanded(text)
            except (ConfigError, ValueError) as error:  # ValueError comes from a path with a NUL
                problems[name] = str(error)
        if problems:
            raise BadSettings(problems)
        return resolved

    def redactor(self, given: Mapping[str, str], client: Mapping[str, str]) -> Redactor:
        """Return a redactor for the secrets of a connector, of this worker and of the `client` settings."""
        passwords = chain_passwords(given)
        with suppress(MoldauError):
            passwords += password_names(find(self._providers.expanded(given.get("connector.class", ""))))
        return Redactor(self._secrets | self._secrets_of(given, passwords) | secret_values(client))

    def _secrets_of(self, settings: Mapping[str, str], passwords: Collection[str]) -> set[str]:
        """Return the secret values in the settings. Every value from a config provider counts as a secret."""
        secrets = secret_values(settings, passwords)
        for name, text in settings.items():
            with suppress(ConfigError, ValueError):  # ignore a bad reference, because `resolve` reports it
                for value in self._providers.values(text):
                    secrets |= secret_values({name: value}, [name])
                secrets |= secret_values({name: self._providers.expanded(text)}, passwords)
        return secrets

    def converter(self, side: str, name: str | None, settings: Mapping[str, str]) -> Converter:
        """Create the key or value converter `name`, by default the worker's. Raise BadSettings if it is invalid."""
        if name is None:
            name = self.settings[f"{side}.converter"]
            settings = {**self.converters[side], **settings}
        if name is None and side == "key":
            name = "StringConverter"
        elif name is None:
            name = "JsonConverter"
            settings = {"schemas.enable": "false", "decimal.format": "NUMERIC", **settings}
        try:
            return converters.create_converter(name, settings, is_key=side == "key")
        except BadSettings as bad:
            start = f"{side}.converter"
            raise BadSettings({f"{start}.{key}" if key else start: why for key, why in bad.problems.items()}) from None


def _providers(given: Mapping[str, str]) -> config_providers.ConfigProviders:
    """Create the providers in `config.providers`, by default file, directory and env. May raise BadSettings."""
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
        setting = f"config.providers.{name}.param.{parameter}"
        known |= {key, setting}
        if kind == _PROVIDERS["env"]:
            with checking(setting):
                compile_java(given.get(setting, "").strip())
    if unknown := given.keys() - known:
        raise BadSettings(dict.fromkeys(sorted(unknown), "no provider of config.providers has this setting"))
    return config_providers.ConfigProviders(texts, os.environ, strict=True)
