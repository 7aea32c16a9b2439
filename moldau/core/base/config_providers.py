"""Resolves `${PROVIDER:[PATH:]KEY}` references in the settings of the broker and Connect (KIP-297).

    config.providers=secrets
    config.providers.secrets.class=org.apache.kafka.common.config.provider.FileConfigProvider
    config.providers.secrets.param.allowed.paths=/etc/kafka/secrets
    ssl.key.password=${secrets:/etc/kafka/secrets/tls.properties:key.password}

Kafka's three built-in providers are supported: properties files, files in a directory, and environment variables. As in
Kafka, a reference to an undeclared provider stays literal text. If a provider has no value for a reference, Moldau
raises an error. Kafka would leave the reference as it is, so in the example, the text `${secrets:...}` would become the
password.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path

from moldau.core.base.errors import ConfigError
from moldau.core.base.java_regex import compile_java
from moldau.core.base.properties import decode_properties, parse_properties
from moldau.core.base.text import decode_text

KEY = "config.providers"
PACKAGE = "org.apache.kafka.common.config.provider."
CREDENTIALS = "/run/credentials/"  # where systemd puts a unit's secrets

_REFERENCE = re.compile(r"\$\{([^:}]*):(?:([^}]*?):)?([^}]*)\}")


class CredentialsUnavailable(ConfigError):
    """The secrets of a systemd unit are missing, because they exist only while the unit runs."""


class ConfigProviders:
    """Resolves references to config providers. `texts` has the settings that declare the providers.

    Connect sets `strict`, which rejects three things tolerated by the broker:

    - Latin-1 files, in the directory provider.
    - Keys that are not plain file names, in the directory provider.
    - A path in a reference to an environment variable.
    """

    def __init__(self, texts: Mapping[str, str], environment: Mapping[str, str], *, strict: bool = False) -> None:
        self._texts = texts
        self._environment = environment
        self._strict = strict
        self._names = {name.strip() for name in texts.get(KEY, "").split(",")} - {""}

    def expanded(self, text: str) -> str:
        """Replace the references in `text` by their values. A ConfigError raised here never reveals a value."""
        return _REFERENCE.sub(self._value, text) if self._names and "${" in text else text

    def values(self, text: str) -> list[str]:
        """Return the values of the references in `text`. Raise ConfigError if a reference cannot be resolved."""
        return [self._value(match) for match in _REFERENCE.finditer(text) if match[1] in self._names]

    def _value(self, reference: re.Match[str]) -> str:
        """Return the value of a reference, or the reference unchanged if its provider is not declared."""
        name, path, key = reference.groups()
        if name not in self._names:
            return reference[0]
        value = self._lookup(name, path or "", key)
        if value is None:
            raise ConfigError(f"{reference[0]} has no value")
        return value

    def _lookup(self, name: str, path: str, key: str) -> str | None:
        """Read `key` from the config provider `name`. Return None if the provider has no such key."""
        class_name = self._texts.get(f"{KEY}.{name}.class", "").strip()
        allowed = self._texts.get(f"{KEY}.{name}.param.allowed.paths", "")
        if class_name == f"{PACKAGE}FileConfigProvider":
            return _read(Path(path), allowed, lambda data: parse_properties(decode_properties(data, path)).get(key))
        if class_name == f"{PACKAGE}DirectoryConfigProvider":
            if self._strict and (not key or Path(key).name != key):
                raise ConfigError(f"{key!r} is not the name of a file in {path}")
            file = Path(path, key)
            decode = decode_text if self._strict else decode_properties
            # The line ending that an editor or `echo` adds is not part of a password.
            return _read(file, allowed, lambda data: decode(data, str(file)).rstrip("\r\n"))
        if class_name == f"{PACKAGE}EnvVarConfigProvider":
            if self._strict and path:
                raise ConfigError(f"environment variables have no path: write ${{{name}:NAME}}")
            try:
                allowlist = compile_java(self._texts.get(f"{KEY}.{name}.param.allowlist.pattern", ".*").strip())
            except ValueError as error:
                raise ConfigError(f"allowlist.pattern: {error}") from None
            if not allowlist.fullmatch(key):
                raise ConfigError(f"{key} does not match allowlist.pattern")
            return self._environment.get(key)
        description = class_name or "a provider without a class"
        raise ConfigError(f"provider {name}: only Kafka's own providers can be loaded, not {description}")


def is_reference(text: str) -> bool:
    return _REFERENCE.search(text) is not None


def _read(path: Path, allowed_paths: str, pick: Callable[[bytes], str | None]) -> str | None:
    """Read a file and return the value that `pick` extracts from its content.

    If `allowed_paths` is set, the file must be within those paths after `..` and symbolic links are resolved.
    """
    resolved = Path(os.path.realpath(path))
    allowed = [os.path.realpath(entry.strip()) for entry in allowed_paths.split(",") if entry.strip()]
    if allowed and not any(map(resolved.is_relative_to, allowed)):
        raise ConfigError(f"{path} is not within allowed.paths")
    try:
        return pick(resolved.read_bytes())
    except OSError as error:
        if isinstance(error, FileNotFoundError) and str(path.absolute()).startswith(CREDENTIALS):
            raise CredentialsUnavailable(f"{path} exists only while its systemd unit is running") from None
        raise ConfigError(f"{path}: {error.strerror}") from None
    except ValueError:
        raise ConfigError(f"{path}: not a valid properties file") from None
