"""A platform file has one section for each part. A part without a section does not start.

| section | keys |
|---|---|
| `[broker]` | `listener`, `data` (default `data`), `config` (a `server.properties`), `brokers`, any broker setting |
| `[client]` | client settings for all parts, `config` (a properties file with such settings) |
| `[registry]` | `listener`, or `url` to use an existing registry instead of starting one |
| `[connect]` | `listener`, any worker setting; `"config.storage.topic"` joins a cluster of workers |
| `[connectors.NAME]` | the connector's settings |
| `[streams.NAME]` | `app` or `sql` (a file), `listener`, `processes`, the program's settings |
| `[projections.NAME]` | `projection`, `store`, `database` (a SQLAlchemy URL), `listener` |
| `[subscriptions.NAME]` | `subscription` (or a process manager), `store`, `target` (other stores), `listener` |
| `[console]` | `listener` |
| `[services.NAME]` | `command`, `env` (a table of variables), `listener`, `group`, `once` (`true` or `"last"`) |
| `tenants`, `topics`, `groups`, `users`, `acls`, `roles`, `quotas` | as in the files of `moldau apply` |
| `[up]` | time limits and delays, `metrics.listener` |

- Two keys go before the first section. `state` is the directory for the files of `up` (default `.moldau`).
  `bootstrap = "HOST:PORT"` selects an existing cluster, and `[broker]` is then ignored. Without `bootstrap` and
  `[broker]`, the cluster is the `bootstrap.servers` of `[client]`.
- Paths and modules are relative to the file. Python objects are named as `"MODULE:NAME"`. Different programs need
  different `App` names. A SQL program has the name of its file, without `.sql`.
- A part also takes the options of the command that runs it, without the dashes, such as `certificate`, `masking` or
  `skip-deleted = true`. Client settings in its section override `[client]`, so a part can have its own user.
- A projection's section takes one store, and has no key `rebuild`. Use `moldau eventstore project` for those cases.
- `brokers = N` runs N brokers. `group.initial.rebalance.delay.ms` defaults to 0.
- Each table `[connectors.NAME.transforms.ALIAS]` is a transform, in the order of the file; `predicates` work alike.
  Quote a key that continues another key, such as `"value.converter.schemas.enable"`.
- A string may contain `${env:NAME}`, `${env:NAME:-default}`, `${file:PATH:KEY}` for a properties file, or
  `${directory:PATH:FILE}`. A reference without a value is an error. Settings do not appear in the process list.

Implementation:
This module reads the file and applies `--set`. It checks only the structure: each part checks its own section, in
its own process.
"""

from __future__ import annotations

import difflib
import os
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from moldau.cli.platform.parts.messages import PartKind
from moldau.cli.sql.files import is_sql_file
from moldau.client.config import from_java, split_address, with_hosts
from moldau.client.declarative import native_format
from moldau.client.declarative.documents import documents, text_of, texts
from moldau.client.declarative.items import DeclaredState
from moldau.client.errors import InvalidAddress
from moldau.client.pipeline.model import HEALTH_TIMEOUT_MS
from moldau.core.base import config_providers
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import option, parse, table
from moldau.core.base.properties import decode_properties, parse_properties

_RESOURCES = ("tenants", "topics", "groups", "users", "acls", "roles", "quotas")
_KEYS = ("bootstrap", "state", "up", "client", *PartKind, "connectors", *_RESOURCES)
_NAMED = (PartKind.STREAMS, PartKind.PROJECTIONS, PartKind.SUBSCRIPTIONS, PartKind.SERVICES)
_REQUIRED = {
    PartKind.STREAMS: {"app": "jobs:app"},
    PartKind.PROJECTIONS: {"projection": "views:balances", "store": "events:store", "database": "sqlite:///views.db"},
    PartKind.SUBSCRIPTIONS: {"subscription": "mail:emails", "store": "events:store"},
}
_SERVICE_KEYS = ("command", "env", "listener", "group", "once")
_PART_NAME = re.compile(r"\w[\w.-]{0,99}")  # it becomes a file name and a part of URLs
_WITH_DEFAULT = re.compile(r"\$\{env:(\w+):-([^}]*)\}")
_QUOTED = re.compile(r""""(?:\\.|[^"\\])*"|'[^']*'|\\.""")
_SHELL_WORD = re.compile(r"&&?|\|\|?|\d?[<>]\S*|.*;|\$[A-Za-z_{(].*")
_PROVIDERS = {"env": "EnvVarConfigProvider", "file": "FileConfigProvider", "directory": "DirectoryConfigProvider"}


class InvalidPlatform(ConfigError):
    """A key of the file is invalid, or names something that cannot be used."""

    def __init__(self, file: str, key: str, reason: str) -> None:
        super().__init__(f"{file}: {key}: {reason}")


@dataclass(frozen=True, slots=True)
class SupervisorConfig:
    """The section `[up]`."""

    start_timeout_ms: int = option(
        "start.timeout.ms", 600_000, at_least=1, doc="How long a part may take to start, including log recovery."
    )
    drain_timeout_ms: int = option(
        "drain.timeout.ms", 10_000, at_least=0, doc="How long a shutdown waits for records that are under way."
    )
    stop_timeout_ms: int = option(
        "stop.timeout.ms", 30_000, at_least=1, doc="How long a part may take to stop before it is killed."
    )
    restart_delay_ms: int = option("restart.delay.ms", 100, at_least=1, doc="The wait before the first restart.")
    restart_delay_max_ms: int = option(
        "restart.delay.max.ms", 30_000, at_least=1, doc="The longest wait between restarts."
    )
    once_runs_max: int = option(
        "once.runs.max", 20, at_least=1, doc="How often --once runs a program whose input other programs keep writing."
    )
    health_timeout_ms: int = option(
        "health.timeout.ms",
        HEALTH_TIMEOUT_MS,
        at_least=1000,
        doc="How long input may wait without progress before a part is blocked, and how long it stays degraded.",
    )
    metrics_listener: str = option("metrics.listener", "", doc="HOST:PORT for `/metrics`, with each part's health.")
    metrics_errors: bool = option(
        "metrics.errors", False, doc="Whether these metrics have each part's last error, which may quote a record."
    )
    log_file_bytes: int = option(
        "log.file.bytes", 8 << 20, at_least=1024, doc="The size at which a part's log file is rotated."
    )


@dataclass(frozen=True, slots=True)
class PartSection:
    """`name` is the section's, such as `broker` or `streams.errors`. Only a service has a command and variables."""

    kind: PartKind
    name: str
    values: Mapping[str, str]
    command: Sequence[str] = ()
    environment: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PlatformFile:
    """`name` is for messages. `bootstrap` and `registry_url` are those of a cluster and a registry that exist."""

    name: str
    state: Path
    sections: Sequence[PartSection]
    bootstrap: str = ""
    registry_url: str = ""
    client: Mapping[str, str] = field(default_factory=dict)  # in librdkafka's names
    connectors: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    resources: DeclaredState = field(default_factory=DeclaredState)
    config: SupervisorConfig = SupervisorConfig()
    client_file: str = ""  # from which `client` was read
    omitted: Sequence[PartSection] = ()  # the stream programs that --without leaves out


def read_document(path: Path) -> dict[str, Any]:
    """Raises ConfigError."""
    if path.suffix.lower() != ".toml":
        raise ConfigError(f"{path.name}: a platform file is TOML, and its name ends with .toml")
    try:
        content = path.read_bytes()
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from None
    return next(documents(path.name, content), {})


def parse_platform(
    name: str, document: Mapping[str, Any], overrides: Sequence[tuple[str, str]], environment: Mapping[str, str]
) -> PlatformFile:
    """The current directory must be the file's, and `name` without a directory. Raises ConfigError."""
    tables = _expanded(name, "", document, environment)
    for key, text in overrides:
        _override(name, tables, key, text)
    for key in tables:
        if key not in _KEYS and not key.startswith("x-"):
            raise InvalidPlatform(name, key, unknown_key(key, _KEYS))
    client, client_file = _client(name, tables)
    if "broker" not in tables and "bootstrap.servers" in client:
        tables.setdefault("bootstrap", client["bootstrap.servers"])
    bootstrap = _bootstrap(name, tables)
    registry_url = _registry_url(name, tables)
    sections = list(_sections(name, tables))
    connectors = {
        each: _connector(f"{name}: connectors.{each}", settings)
        for each, settings in _subtables(name, tables, "connectors")
    }
    if connectors and PartKind.CONNECT not in tables:
        raise InvalidPlatform(name, "connectors", "connectors need a worker: add the section [connect]")
    for each, settings in connectors.items():
        if settings.setdefault("name", each) != each:
            raise InvalidPlatform(name, f"connectors.{each}.name", "it differs from the section's name; remove it")
    resources = DeclaredState()
    native_format.declare({key: tables[key] for key in _RESOURCES if key in tables}, name, resources)
    state = Path(os.path.expanduser(text_of(tables.get("state", ".moldau"), f"{name}: state"))).absolute()
    config = _supervisor_config(name, tables)
    return PlatformFile(
        name, state, sections, bootstrap, registry_url, client, connectors, resources, config, client_file
    )


def _connector(where: str, table: Mapping[str, Any]) -> dict[str, str]:
    """A TOML key cannot be both a value and a table, so the tables under `transforms` are the list, in their order."""
    lists = {key: ",".join(table[key]) for key in ("transforms", "predicates") if isinstance(table.get(key), dict)}
    return lists | texts(table, where)


def unknown_key(key: str, known: Collection[str]) -> str:
    """The reason why `key` is rejected, with the nearest valid key or all of them."""
    close = difflib.get_close_matches(key, list(known), 1)
    return f"unknown key; did you mean {close[0]}?" if close else f"unknown key; valid keys are {', '.join(known)}"


def _expanded(name: str, key: str, value: Any, environment: Mapping[str, str]) -> Any:
    """A copy with references replaced."""
    if isinstance(value, dict):
        return {each: _expanded(name, f"{key}.{each}".lstrip("."), value[each], environment) for each in value}
    if isinstance(value, list):
        return [_expanded(name, key, each, environment) for each in value]
    if not isinstance(value, str) or "${" not in value:
        return value
    value = _WITH_DEFAULT.sub(lambda found: f"${{env:{found[1]}}}" if environment.get(found[1]) else found[2], value)
    if key.startswith("connectors."):
        return value  # the worker resolves them, so that its REST API shows references instead of secrets
    declared = {f"config.providers.{each}.class": config_providers.PACKAGE + kind for each, kind in _PROVIDERS.items()}
    providers = config_providers.ConfigProviders({config_providers.KEY: ",".join(_PROVIDERS), **declared}, environment)
    try:
        return providers.expanded(value)
    except (ConfigError, ValueError) as error:
        raise InvalidPlatform(name, key, str(error)) from None


def without_sections(name: str, document: Mapping[str, Any], sections: Sequence[str]) -> dict[str, Any]:
    """A copy without sections such as `console` or `services.generate`. Raises ConfigError."""
    tables = {key: dict(value) if isinstance(value, dict) else value for key, value in document.items()}
    for section in sections:
        kind, _, own = section.partition(".")
        parent = document.get(kind) if own else document
        if not isinstance(parent, Mapping) or (own or kind) not in parent:
            raise InvalidPlatform(name, f"--without {section}", "there is no such section")
        (tables.get(kind, {}) if own else tables).pop(own or kind, None)
    return tables


def _override(name: str, tables: dict[str, Any], key: str, text: str) -> None:
    """Set `SECTION.KEY` or `SECTION.NAME.KEY`. The key itself may contain dots."""
    section, _, rest = key.partition(".")
    if not rest:
        tables[section] = text
        return
    found = tables.setdefault(section, {})
    if section in (*_NAMED, "connectors", "topics", "users") and isinstance(found, dict):
        own = next((each for each in sorted(found, key=len, reverse=True) if rest.startswith(f"{each}.")), None)
        if own is None:
            raise InvalidPlatform(name, f"--set {key}", f"there is no section [{section}.{rest.partition('.')[0]}]")
        found, rest = found[own], rest.removeprefix(f"{own}.")
    if not isinstance(found, dict):
        raise InvalidPlatform(name, f"--set {key}", f"{section} is not a section")
    first, _, inner = rest.partition(".")
    if section == "topics" and first == "config" and isinstance(found.setdefault(first, {}), dict):
        found, rest = found[first], inner
    found.pop(rest, None)  # the last entry wins over an unquoted dotted key of the same name
    found[rest] = text


def _table(name: str, key: str, value: Any) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise InvalidPlatform(name, key, f"must be a section: write [{key}]")
    return value


def _subtables(name: str, tables: Mapping[str, Any], key: str) -> Iterator[tuple[str, dict[str, Any]]]:
    for each, value in _table(name, key, tables.get(key, {})).items():
        if not isinstance(value, dict):
            raise InvalidPlatform(name, f"{key}.{each}", f"the section needs a name: write [{key}.NAME]")
        yield each, value


def _bootstrap(name: str, tables: dict[str, Any]) -> str:
    """The address of an existing cluster. It replaces the broker's section."""
    broker = _table(name, "broker", tables.get("broker", {}))
    key = "broker.bootstrap" if "bootstrap" in broker else "bootstrap"
    servers = text_of(broker.pop("bootstrap", tables.get("bootstrap", "")), f"{name}: {key}")
    if not servers:
        if "broker" not in tables:
            raise InvalidPlatform(
                name, "broker", 'add [broker] to start one, or bootstrap = "HOST:PORT" to use a cluster that exists'
            )
        return ""
    try:
        for each in servers.split(","):
            split_address(each)
    except InvalidAddress as error:
        raise InvalidPlatform(name, key, str(error)) from None
    tables.pop("broker", None)
    return with_hosts(servers)


def _registry_url(name: str, tables: dict[str, Any]) -> str:
    """The address of an existing registry. It replaces the registry's section."""
    url = text_of(_table(name, "registry", tables.get("registry", {})).pop("url", ""), f"{name}: registry.url")
    if url and not url.startswith(("http://", "https://")):
        raise InvalidPlatform(name, "registry.url", "must start with http:// or https://")
    if url:
        del tables["registry"]
    return url


def _sections(name: str, tables: Mapping[str, Any]) -> Iterator[PartSection]:
    for kind in PartKind:
        if kind in tables and kind not in _NAMED:
            yield PartSection(kind, kind.value, texts(_table(name, kind, tables[kind]), f"{name}: {kind}"))
        elif kind in tables:
            for own, content in _subtables(name, tables, kind):
                yield _named_section(name, kind, own, content)


def _named_section(name: str, kind: PartKind, own: str, content: Mapping[str, Any]) -> PartSection:
    section = f"{kind}.{own}"
    if not _PART_NAME.fullmatch(own):
        raise InvalidPlatform(name, section, "a name has up to 100 letters, digits, dots, _ and -")
    if kind is PartKind.SERVICES:
        return _service(name, section, content)
    values = texts(content, f"{name}: {section}")
    if kind is PartKind.STREAMS and "sql" in values:
        if "app" in values:
            raise InvalidPlatform(name, f"{section}.sql", "a section has either app or sql; give each its own section")
        if not is_sql_file(values["sql"]):
            raise InvalidPlatform(name, f"{section}.sql", 'must name a .sql file; an example is sql = "shop.sql"')
        return PartSection(kind, section, values)
    for key, example in _REQUIRED[kind].items():
        if not values.get(key):
            raise InvalidPlatform(name, f"{section}.{key}", f'is missing; an example is {key} = "{example}"')
    return PartSection(kind, section, values)


def _service(name: str, section: str, content: Mapping[str, Any]) -> PartSection:
    for key in content:
        if key not in _SERVICE_KEYS:
            raise InvalidPlatform(name, f"{section}.{key}", unknown_key(key, _SERVICE_KEYS))
    command = content.get("command")
    try:
        words = shlex.split(command) if isinstance(command, str) else command
    except ValueError as error:
        raise InvalidPlatform(name, f"{section}.command", str(error).lower()) from None
    if not isinstance(words, list) or not words:
        raise InvalidPlatform(name, f"{section}.command", 'must be a list such as ["python", "generate.py"]')
    if isinstance(command, str) and (word := _shell_syntax(command)):
        reason = f'{word} needs a shell: write ["sh", "-c", "COMMAND"], or quote it to pass it as an argument'
        raise InvalidPlatform(name, f"{section}.command", reason)
    once = text_of(content.get("once", False), f"{name}: {section}.once")
    if once not in ("true", "false", "last"):
        raise InvalidPlatform(name, f"{section}.once", 'must be true, false or "last"')
    watched = {key: text_of(content.get(key, ""), f"{name}: {section}.{key}") for key in ("listener", "group")}
    return PartSection(
        PartKind.SERVICES,
        section,
        {"once": once} | {key: text for key, text in watched.items() if text},
        [text_of(each, f"{name}: {section}.command") for each in words],
        texts(_table(name, f"{section}.env", content.get("env", {})), f"{name}: {section}.env"),
    )


def _shell_syntax(command: str) -> str:
    """The first unquoted operator or variable, which the program would silently get as an argument."""
    unquoted = _QUOTED.sub("%", command)
    return next((word for word in unquoted.split() if _SHELL_WORD.fullmatch(word)), "")


def _client(name: str, tables: Mapping[str, Any]) -> tuple[dict[str, str], str]:
    """The settings, and the path in `config`: a properties file, such as a tenant's login. Other keys override it."""
    own = texts(_table(name, "client", tables.get("client", {})), f"{name}: client")
    try:
        path = own.pop("config", "")
        file = parse_properties(decode_properties(Path(path).expanduser().read_bytes(), path)) if path else {}
        return from_java(file | own), path and str(Path(path).expanduser().absolute())
    except OSError as error:
        raise InvalidPlatform(name, "client.config", f"{path}: {error.strerror}") from None
    except ValueError as error:
        raise InvalidPlatform(name, "client", str(error)) from None


def _supervisor_config(name: str, tables: Mapping[str, Any]) -> SupervisorConfig:
    values = texts(_table(name, "up", tables.get("up", {})), f"{name}: up")
    for key, text in values.items():
        if key not in table(SupervisorConfig):
            raise InvalidPlatform(name, f"up.{key}", unknown_key(key, table(SupervisorConfig)))
        try:
            parse(SupervisorConfig, {key: text})
        except ConfigError as error:
            raise InvalidPlatform(name, f"up.{key}", str(error)) from None
    return parse(SupervisorConfig, values)
