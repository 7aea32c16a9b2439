"""Files with the settings of a worker and of connectors, as people write them: JSON, properties and TOML.

    JSON         {"name": "logs", "config": {"connector.class": ..., ...}}, the settings alone, or a list of either
    properties   name=logs, connector.class=...
    TOML         the same settings; or several connectors as [connectors.logs], beside the worker's own settings

A file without `connector.class` has the worker's settings. Parsing only; no file is opened here.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from moldau.core.base.errors import ConfigError
from moldau.core.base.properties import decode_properties, parse_properties
from moldau.core.base.text import decode_text

CLASS = "connector.class"


class Found(NamedTuple):
    """What the files have. Each connector's settings have its name."""

    worker: dict[str, str]
    connectors: list[dict[str, str]]


def read(files: Mapping[str, bytes]) -> Found:
    """The settings in some files, given by name and content. Raises ConfigError, which names the file."""
    worker: dict[str, str] = {}
    worker_file = ""
    connectors: dict[str, tuple[str, dict[str, str]]] = {}
    for name, content in files.items():
        for settings in _parse(name, content):
            if CLASS not in settings:
                if worker_file:
                    raise ConfigError(f"{name} has no {CLASS}, and the worker's settings are in {worker_file} already")
                worker, worker_file = settings, name
                continue
            own = settings.get("name", "")
            if not own:
                raise ConfigError(f"{name}: name: it is missing; every connector has one")
            if own in connectors:
                raise ConfigError(f"{name}: there is a connector {own} in {connectors[own][0]} already")
            connectors[own] = (name, settings)
    return Found(worker, [settings for _, settings in connectors.values()])


def _parse(name: str, content: bytes) -> Iterator[dict[str, str]]:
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
        found = msgspec.json.decode(decode_text(content, name))
    except msgspec.DecodeError as error:
        raise ConfigError(f"{name} is no JSON: {error}") from None
    for each in found if isinstance(found, list) else [found]:
        yield from_json(each, name)


def from_json(content: Any, where: str) -> dict[str, str]:
    """A connector as the REST API and JSON files have it. Raises ConfigError."""
    if not isinstance(content, dict):
        raise ConfigError(f"{where}: a connector is an object with name and config")
    if not isinstance(content.get("config"), dict):
        return texts(content, where)
    unknown = content.keys() - {"name", "config"}
    if unknown:
        raise ConfigError(f"{where}: {', '.join(sorted(unknown))}: beside config there is only name")
    settings = texts(content["config"], where)
    if content.get("name") is not None:
        own = _text("name", content["name"], where)
        if settings.setdefault("name", own) != own:
            raise ConfigError(f"{where}: the connector is called {own}, and in its config {settings['name']}")
    return settings


def texts(settings: Mapping[str, Any], where: str) -> dict[str, str]:
    """Settings as texts. Raises ConfigError for a value that is none."""
    return {name: _text(name, value, where) for name, value in settings.items()}


def _text(name: str, value: Any, where: str) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    if isinstance(value, list) and all(isinstance(each, str | int | float) for each in value):
        return ",".join(_text(name, each, where) for each in value)
    raise ConfigError(
        f"{where}: {name}: a setting is a text, a number, true or false, not {msgspec.json.encode(value).decode()}"
    )


def _toml(name: str, content: bytes) -> Iterator[dict[str, str]]:
    try:
        found = tomllib.loads(decode_text(content, name))
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f'{name}: {error} (a name that begins with another one needs quotes: "a.b" = 1)') from None
    connectors = found.pop("connectors", {})
    if not isinstance(connectors, dict) or not all(isinstance(each, dict) for each in connectors.values()):
        raise ConfigError(f"{name}: connectors: each one is a table, such as [connectors.logs]")
    if found or not connectors:
        yield texts(dict(_flat(found)), name)
    for own, settings in connectors.items():
        yield {"name": own, **texts(dict(_flat(settings)), f"{name}: {own}")}


def _flat(table: Mapping[str, Any], start: str = "") -> Iterator[tuple[str, Any]]:
    """`connector.class` is a table in a table for TOML, and one name for us."""
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _flat(value, f"{start}{name}.")
        else:
            yield start + name, value
