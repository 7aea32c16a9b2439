"""Values that stand elsewhere: `${PROVIDER:[PATH:]KEY}` in a setting, by the providers of `config.providers` (KIP-297).

config.providers=secrets
config.providers.secrets.class=org.apache.kafka.common.config.provider.FileConfigProvider
config.providers.secrets.param.allowed.paths=/etc/kafka/secrets
ssl.key.password=${secrets:/etc/kafka/secrets/tls.properties:key.password}

Kafka's own three classes are there: keys of a properties file, files of a directory, variables of the environment.
A reference to a provider that nobody named is text, as in Kafka. One that finds nothing is an error, where Kafka would
take the reference itself for the password.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path

from moldau.core.base.errors import ConfigError
from moldau.core.base.properties import decode_properties, parse_properties

KEY = "config.providers"
CREDENTIALS = "/run/credentials/"  # where systemd puts a unit's secrets

_REFERENCE = re.compile(r"\$\{([^:}]*):(?:([^}]*?):)?([^}]*)\}")
_PACKAGE = "org.apache.kafka.common.config.provider."

# What a provider is asked: the path and the key of a reference. None when there is no such value.
_Lookup = Callable[[str, str], str | None]


class CredentialsAway(ConfigError):
    """The secrets of a systemd unit, which are there only while it runs."""


class Providers:
    """The providers that some settings name. `texts`: all settings by key; `environment`: the process's own."""

    def __init__(self, texts: Mapping[str, str], environment: Mapping[str, str]) -> None:
        names = [name.strip() for name in texts.get(KEY, "").split(",")]
        self._lookups = {name: _lookup(name, texts, environment) for name in names if name}

    def expanded(self, text: str) -> str:
        """`text` with the values that it refers to. Raises ConfigError; its text holds no value."""
        return _REFERENCE.sub(self._value, text) if self._lookups and "${" in text else text

    def _value(self, reference: re.Match[str]) -> str:
        name, path, key = reference.groups()
        lookup = self._lookups.get(name)
        if lookup is None:
            return reference[0]
        found = lookup(path or "", key)
        if found is None:
            raise ConfigError(f"{reference[0]} finds nothing")
        return found


def is_reference(text: str) -> bool:
    """Whether some of a setting's text may stand elsewhere."""
    return _REFERENCE.search(text) is not None


def _lookup(name: str, texts: Mapping[str, str], environment: Mapping[str, str]) -> _Lookup:
    class_name = texts.get(f"{KEY}.{name}.class", "").strip()
    parameters = f"{KEY}.{name}.param."
    allowed = [Path(path.strip()) for path in texts.get(f"{parameters}allowed.paths", "").split(",") if path.strip()]
    if class_name == f"{_PACKAGE}FileConfigProvider":
        return lambda path, key: _read(Path(path), allowed, lambda text: parse_properties(text).get(key))
    if class_name == f"{_PACKAGE}DirectoryConfigProvider":
        # The end of the line that an editor or `echo` wrote is no part of a password.
        return lambda path, key: _read(Path(path) / key, allowed, lambda text: text.rstrip("\r\n"))
    if class_name == f"{_PACKAGE}EnvVarConfigProvider":
        pattern = re.compile(texts.get(f"{parameters}allowlist.pattern", ".*"))
        return lambda _path, key: environment.get(key) if pattern.fullmatch(key) else None

    return lambda _path, _key: _unknown(name, class_name)


def _unknown(name: str, class_name: str) -> str | None:
    loadable = "only Kafka's own providers can be loaded"
    raise ConfigError(f"provider {name}: {loadable}, not {class_name or 'one without a class'}")


def _read(path: Path, allowed: list[Path], pick: Callable[[str], str | None]) -> str | None:
    """What `pick` finds in a file; nothing outside of what is allowed, whether by `..` or by a symbolic link."""
    resolved = Path(os.path.realpath(path))
    if allowed and not any(resolved.is_relative_to(os.path.realpath(each)) for each in allowed):
        raise ConfigError(f"{path} is not within allowed.paths")
    try:
        return pick(decode_properties(resolved.read_bytes(), str(path)))
    except FileNotFoundError as error:
        if str(path.absolute()).startswith(CREDENTIALS):
            raise CredentialsAway(f"{path} is there only while its unit runs") from None
        raise ConfigError(f"{path}: {error.strerror}") from None
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from None
    except ValueError:
        raise ConfigError(f"{path}: not a file of settings") from None
