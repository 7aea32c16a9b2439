"""Reads and writes the files that store connection profiles.

    ~/.config/moldau/config.toml     current = "prod", and a table of settings for each profile
    .moldau.toml                     the same for a project: searched upwards to the git root; takes precedence

A profile is `bootstrap` (HOST:PORT,...), `command_config` (a properties file), `settings` (client settings,
librdkafka's names) and `registry` (the URL of a schema registry). Options and environment variables override it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from moldau.core.base.documents import load_toml
from moldau.core.base.errors import ConfigError
from moldau.core.base.text import decode_text

PROJECT_FILE = ".moldau.toml"
VARIABLE = "MOLDAU_PROFILE"
REGISTRY_VARIABLE = "MOLDAU_REGISTRY"
_TEXT_KEYS = ("bootstrap", "command_config", "registry")


@dataclass(frozen=True, slots=True)
class Profile:
    """The saved addresses and client settings for one cluster."""

    bootstrap: str = ""
    command_config: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    registry: str = ""


@dataclass(frozen=True, slots=True)
class Profiles:
    """The profiles of one file, or of several merged files."""

    current: str = ""
    named: Mapping[str, Profile] = field(default_factory=dict)

    def over(self, weaker: Profiles) -> Profiles:
        """Merge with `weaker`; these profiles take precedence."""
        return Profiles(self.current or weaker.current, {**weaker.named, **self.named})

    def get(self, name: str) -> Profile:
        """Return the profile with this name. Raise ConfigError if it does not exist."""
        if name not in self.named:
            raise ConfigError(
                f"profile {name} does not exist; available profiles: {', '.join(sorted(self.named)) or 'none'}"
            )
        return self.named[name]


def user_file() -> Path:
    """Return the path of the user's profiles, usually ~/.config/moldau/config.toml."""
    base = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return Path(base) / "moldau" / "config.toml"


def project_file(start: Path) -> Path | None:
    """Return the nearest `.moldau.toml` from `start` upwards. The search stops at the root of a git checkout."""
    for directory in (start, *start.parents):
        if (directory / PROJECT_FILE).is_file():
            return directory / PROJECT_FILE
        if (directory / ".git").exists():
            return None
    return None


def read(path: Path | None) -> Profiles:
    """Return the profiles in a file. A missing file has no profiles, and an invalid file raises ConfigError."""
    if path is None or not path.is_file():
        return Profiles()
    try:
        content = load_toml(decode_text(path.read_bytes(), str(path)))
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None
    tables = content.pop("profile", {})
    current = content.pop("current", "")
    if content or not isinstance(tables, dict) or not isinstance(current, str):
        raise ConfigError(f"{path}: expected current and [profile.NAME] tables, not {', '.join(content) or 'this'}")
    return Profiles(current, {name: _profile(path, name, table) for name, table in tables.items()})


def all_profiles(here: Path) -> Profiles:
    """Return the project's and the user's profiles, merged so that the project's take precedence.

    Raise ConfigError if a file is invalid.
    """
    return read(project_file(here)).over(read(user_file()))


def active_profile(here: Path, named: str | None) -> Profile:
    """Return the named profile, or by default the current one. If neither is set, return an empty profile.

    Raise ConfigError if the profile does not exist.
    """
    known = all_profiles(here)
    name = named or known.current
    return known.get(name) if name else Profile()


def write(path: Path, profiles: Profiles) -> None:
    """Replace the file of profiles atomically. Only its owner may read it, because it may hold passwords."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(".tmp")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w") as file:
        file.write(to_text(profiles))
    os.replace(temporary, path)


def to_text(profiles: Profiles) -> str:
    """Return the profiles as TOML."""
    lines = [f"current = {_quoted(profiles.current)}"] if profiles.current else []
    for name, profile in sorted(profiles.named.items()):
        lines += ["", f"[profile.{_quoted(name)}]"]
        lines += [f"{key} = {_quoted(text)}" for key in _TEXT_KEYS if (text := getattr(profile, key))]
        if profile.settings:
            lines.append(f"[profile.{_quoted(name)}.settings]")
            lines += [f"{_quoted(key)} = {_quoted(value)}" for key, value in sorted(profile.settings.items())]
    return "\n".join(lines).strip() + "\n"


def _profile(path: Path, name: str, table: Any) -> Profile:
    """Validate a [profile.NAME] table, and convert it to a Profile."""
    where = f"{path}: profile {name}"
    if not isinstance(table, dict) or table.keys() - {*_TEXT_KEYS, "settings"}:
        raise ConfigError(f"{where}: only bootstrap, command_config, settings and registry are allowed")
    settings = table.get("settings", {})
    texts = [table.get(key, "") for key in _TEXT_KEYS]
    if not isinstance(settings, dict) or not all(isinstance(text, str) for text in texts):
        raise ConfigError(f"{where}: bootstrap, command_config and registry must be strings, and settings a table")
    return Profile(texts[0], texts[1], {key: _text(value) for key, value in settings.items()}, texts[2])


def _text(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _quoted(text: str) -> str:
    """Return the text as a TOML string literal."""
    escaped = "".join(_ESCAPES.get(char, char if char.isprintable() else f"\\U{ord(char):08x}") for char in text)
    return f'"{escaped}"'


_ESCAPES = {"\\": "\\\\", '"': '\\"'}
