"""Parses worker and connector configuration files: JSON, properties and TOML.

    JSON         {"name": "logs", "config": {"connector.class": ..., ...}}, the settings alone, or a list of either
    properties   name=logs, connector.class=...
    TOML         the same settings; or several connectors as [connectors.logs], beside the worker's own settings

A file without `connector.class` holds the worker's settings.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from moldau.core.base.documents import load_struct, load_toml
from moldau.core.base.errors import ConfigError
from moldau.core.base.properties import decode_properties, parse_properties
from moldau.core.base.text import decode_text

CLASS = "connector.class"


class ConfigFiles(NamedTuple):
    """The settings in a set of files. The settings of each connector include its `name`."""

    worker: dict[str, str]
    connectors: list[dict[str, str]]


def read(files: Mapping[str, bytes]) -> ConfigFiles:
    """Parse worker and connector files, given as contents by file name. Raise ConfigError if one is invalid."""
    worker: dict[str, str] = {}
    worker_file = ""
    connectors: dict[str, tuple[str, dict[str, str]]] = {}
    for name, content in files.items():
        for settings in _parse(name, content):
            if CLASS not in settings:
                if worker_file:
                    raise ConfigError(f"{name} has no {CLASS}; only the worker's file ({worker_file}) may omit it")
                worker = settings
                worker_file = name
                continue
            connector = settings.get("name", "")
            if not connector:
                raise ConfigError(f"{name}: name: missing required setting")
            if connector in connectors:
                raise ConfigError(f"{name}: connector {connector} is already defined in {connectors[connector][0]}")
            connectors[connector] = (name, settings)
    return ConfigFiles(worker, [settings for _, settings in connectors.values()])


def _parse(name: str, content: bytes) -> Iterator[dict[str, str]]:
    """Yield the settings of each worker or connector in a TOML, JSON or properties file."""
    ending = name.lower().rpartition(".")[2]
    if ending == "toml":
        yield from _toml(name, content)
        return
    begins_as_json = ending != "properties" and decode_properties(content, name).lstrip().startswith(("{", "["))
    if ending != "json" and not begins_as_json:
        try:
            yield parse_properties(decode_properties(content, name))
        except ValueError as error:
            raise ConfigError(f"{name}: {error}") from None
        return
    try:
        document = load_struct(decode_text(content, name), object)
    except ValueError as error:
        raise ConfigError(f"{name} is not valid JSON: {error}") from None
    for entry in document if isinstance(document, list) else [document]:
        yield from_json(entry, name)


def from_json(content: Any, where: str) -> dict[str, str]:
    """Return a connector's settings from the JSON of a request or file. Raise ConfigError if it is malformed."""
    if not isinstance(content, dict):
        raise ConfigError(f"{where}: a connector must be an object with name and config")
    if not isinstance(content.get("config"), dict):
        return texts(content, where)
    # Allow "tasks" and "type", because a saved GET response has them.
    unknown = content.keys() - {"name", "config", "tasks", "type"}
    if unknown:
        raise ConfigError(f"{where}: {', '.join(sorted(unknown))}: only name and config are allowed")
    settings = texts(content["config"], where)
    if content.get("name") is not None:
        name = _text("name", content["name"], where)
        if settings.setdefault("name", name) != name:
            raise ConfigError(f"{where}: the connector is named {name}, but its config says {settings['name']}")
    return settings


def texts(settings: Mapping[str, Any], where: str) -> dict[str, str]:
    """Convert the values of settings to strings. Raise ConfigError for a value that has no string form."""
    return {name: _text(name, value, where) for name, value in settings.items()}


def _text(name: str, value: Any, where: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    if isinstance(value, list) and all(isinstance(item, str | int | float) for item in value):
        return ",".join(_text(name, item, where) for item in value)
    raise ConfigError(
        f"{where}: {name}: must be a string, a number, true or false, not {msgspec.json.encode(value).decode()}"
    )


def _toml(name: str, content: bytes) -> Iterator[dict[str, str]]:
    """Yield the top-level settings of a TOML file, then the settings of each `[connectors.NAME]` table."""
    try:
        document = load_toml(decode_text(content, name))
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f'{name}: {error} (if both a and a.b are set, a.b needs quotes: "a.b" = 1)') from None
    except ValueError as error:
        raise ConfigError(f"{name}: {error}") from None
    connectors = document.pop("connectors", {})
    if not isinstance(connectors, dict) or not all(isinstance(table, dict) for table in connectors.values()):
        raise ConfigError(f"{name}: connectors: each connector must be a table, such as [connectors.logs]")
    if document or not connectors:
        yield from_table(document, name)
    for connector, settings in connectors.items():
        yield {"name": connector, **from_table(settings, f"{name}: {connector}")}


def from_table(table: Mapping[str, Any], where: str) -> dict[str, str]:
    """Flatten a TOML table into string settings. Raise ConfigError for a value that has no string form.

    In TOML, `transforms` cannot be both a list of names and a table. The list is therefore derived from the order of
    the subtables, and likewise for `predicates`.
    """
    lists = {key: ",".join(table[key]) for key in ("transforms", "predicates") if isinstance(table.get(key), dict)}
    return lists | texts(dict(_flat(table)), where)


def _flat(table: Mapping[str, Any], start: str = "") -> Iterator[tuple[str, Any]]:
    """Flatten tables into dotted names: TOML parses `connector.class` as a nested table."""
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _flat(value, f"{start}{name}.")
        else:
            yield start + name, value
