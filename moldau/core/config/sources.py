"""Merges a broker's settings from flags, environment variables and files into one mapping of strings.

    flags  >  MOLDAU_...  >  KAFKA_...  >  files (a later one over an earlier one)  >  defaults of a mode

MOLDAU_DEFAULTS ranks below all of them. The result names its set of defaults, but has none of the set's values.

Files are Java properties, or TOML if their name ends in .toml. In TOML, a key that is a prefix of another must be
quoted: "max.connections.per.ip" = 5.

Unknown keys and invalid values are errors, and are all reported together. A Kafka setting that has no effect causes
only a warning.

A properties file may also hold the settings of Kafka plugins. An unknown key in such a file is therefore an error only
if it looks like a misspelled setting or begins with `moldau.`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from moldau.core.base import defaults
from moldau.core.base.config_providers import ConfigProviders, CredentialsUnavailable
from moldau.core.base.documents import load_toml
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import Option
from moldau.core.base.properties import decode_properties, parse_properties
from moldau.core.base.text import decode_text
from moldau.core.config import environment as config_environment
from moldau.core.config import jaas_file, kafka_keys
from moldau.core.config.sasl_config import listener_options


class RawSetting(NamedTuple):
    """A setting's raw value. `source` names its file, variable or flag, for messages.

    `of_kafka` is true for a properties file, which may also hold settings of Kafka plugins.
    """

    text: str
    source: str
    of_kafka: bool = False


@dataclass(frozen=True, slots=True)
class LoadedSettings:
    """The validated `values` of known settings, the `sources` they came from, and `warnings` for the user."""

    values: dict[str, str]
    warnings: list[str] = field(default_factory=list)
    sources: dict[str, str] = field(default_factory=dict)


def load(
    options: Mapping[str, Option],
    *,
    flags: Mapping[str, RawSetting],
    environment: Mapping[str, str],
    files: Sequence[str],
    mode: Mapping[str, str],
    offline: bool = False,
) -> LoadedSettings:
    """Merge and validate the settings from all sources. Raise ConfigError with one line per problem.

    `offline` means that no broker is being started, so references to systemd credentials need not resolve.
    """
    warnings: list[str] = []
    layers: list[Mapping[str, RawSetting]] = [{key: RawSetting(text, "this mode") for key, text in mode.items()}]
    layers += [
        {key: RawSetting(text, path, of_kafka=not _is_toml(path)) for key, text in read_file(path).items()}
        for path in files
    ]
    layers.append(_from_kafka_environment(options, environment, warnings))
    layers.append(_given(config_environment.from_moldau(options.__contains__, environment)))
    layers.append(flags)
    layers.insert(0, _from_jaas_file(environment, layers, warnings))
    options = {**options, **listener_options(key for layer in layers for key in layer)}
    warnings += [
        f"{given.source}: other users of this machine can see the secret in the process list; use a file or a variable"
        for key, given in flags.items()
        if key in options and options[key].secret
    ]

    providers = ConfigProviders({key: given.text for layer in layers for key, given in layer.items()}, environment)
    values: dict[str, str] = {}
    sources: dict[str, str] = {}
    problems: list[str] = []
    for layer in layers:
        # Within one source, the main key wins over its aliases. A later source wins over an earlier source.
        for key, given in _resolve_aliases(options, layer).items():
            try:
                try:
                    given = given._replace(text=providers.expanded(given.text))
                except CredentialsUnavailable as error:
                    if not offline:
                        raise
                    warnings.append(f"{given.source}: {key} is not checked: {error}")
                _check(options, key, given, warnings)
            except ConfigError as error:
                problems.append(f"{given.source}: {error}")
            else:
                if key in options:
                    values[key] = given.text
                    sources[key] = given.source
    if problems:
        raise ConfigError("\n".join(problems))
    if chosen := defaults.chosen_set(values.get(defaults.SETTING), environment=environment):
        values[defaults.SETTING] = chosen
        sources.setdefault(defaults.SETTING, f"variable {defaults.VARIABLE}")
    return LoadedSettings(values, warnings, sources)


def read_file(path: str) -> dict[str, str]:
    """Return the settings in one config file. Raise ConfigError if it is unreadable or malformed."""
    try:
        raw = Path(path).read_bytes()
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from None
    try:
        if _is_toml(path):
            return dict(_flatten(load_toml(decode_text(raw, path))))
        return parse_properties(decode_properties(raw, path))
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from None


def _is_toml(path: str) -> bool:
    return path.lower().endswith(".toml")


def kafka_variables(options: Mapping[str, Option], environment: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return the settings from KAFKA_ variables, and warnings about the ignored variables."""
    warnings: list[str] = []
    settings = _from_kafka_environment(options, environment, warnings)
    return {key: given.text for key, given in settings.items()}, warnings


def _flatten(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the settings of a nested TOML table as dotted keys with string values."""
    for name, value in table.items():
        key = prefix + name
        if isinstance(value, Mapping):
            yield from _flatten(value, f"{key}.")
        elif isinstance(value, list):
            yield key, ",".join(_text(key, part) for part in value)
        else:
            yield key, _text(key, value)


def _text(key: str, value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (str, int, float)):
        return str(value)
    raise ValueError(f"{key} must be a string, a number, a boolean or a list of them")


def _from_kafka_environment(
    options: Mapping[str, Option], environment: Mapping[str, str], warnings: list[str]
) -> dict[str, RawSetting]:
    def known(key: str) -> bool:
        return key in options or kafka_keys.is_kafka_setting(key)

    return _given(config_environment.from_kafka(known, environment, warnings))


def _given(variables: Mapping[str, config_environment.EnvironmentSetting]) -> dict[str, RawSetting]:
    """Convert settings from the environment to raw settings that name their variable as the source."""
    return {key: RawSetting(text, f"variable {name}") for key, (text, name) in variables.items()}


def _from_jaas_file(
    environment: Mapping[str, str], layers: Sequence[Mapping[str, RawSetting]], warnings: list[str]
) -> dict[str, RawSetting]:
    """Read the settings in the JAAS file, or warn if it is unreadable. The file's path comes from KAFKA_OPTS."""
    path = jaas_file.path_in(environment)
    # Collect this node's own listeners, and the listeners that it connects to on other nodes.
    keys = "listeners", "controller.listener.names", "inter.broker.listener.name"
    values = (next((layer[key].text for layer in reversed(layers) if key in layer), "") for key in keys)
    listeners = ",".join(filter(None, values))
    if not path or not listeners:
        return {}
    try:
        settings = jaas_file.settings_in(path, listeners)
    except ConfigError as error:
        warnings.append(f"variable KAFKA_OPTS: {error}")
        return {}
    return {key: RawSetting(text, path) for key, text in settings.items()}


def _resolve_aliases(options: Mapping[str, Option], layer: Mapping[str, RawSetting]) -> dict[str, RawSetting]:
    """Return the settings with each alias replaced by its main key. The main key wins if both are set."""
    resolved = dict(layer)
    for spelling, key in kafka_keys.ALIASES.items():
        if spelling in resolved and spelling not in options and key in options:
            resolved.setdefault(key, resolved.pop(spelling))
    return resolved


def _check(options: Mapping[str, Option], key: str, given: RawSetting, warnings: list[str]) -> None:
    """Raise ConfigError if a setting is invalid. Add a warning if it is suspicious or has no effect."""
    option = options.get(key)
    if option is None:
        warnings += _unknown_key_warnings(options, key, given)
        return
    option.parse(given.text)
    if option.has_no_effect(given.text):
        warnings.append(f"{given.source}: {key} is accepted, but has no effect in this release")
    doubt = option.warning_for(given.text)
    if doubt is not None:
        warnings.append(f"{given.source}: {key}: {doubt}")


def _unknown_key_warnings(options: Mapping[str, Option], key: str, given: RawSetting) -> list[str]:
    """Return the warnings for an unknown key, or raise ConfigError if it is probably a mistake."""
    if key == kafka_keys.PROVIDERS or key.startswith(f"{kafka_keys.PROVIDERS}."):
        return []
    if kafka_keys.is_kafka_setting(key):
        return [f"{given.source}: {key} is a Kafka setting that has no effect: {kafka_keys.no_effect_reason(key)}"]
    from moldau.core.config.node_config import misplaced_setting_hint

    close = kafka_keys.closest_setting(options, key)
    home = misplaced_setting_hint(key)
    if close is None and given.of_kafka and not key.startswith("moldau."):
        return [f"{given.source}: {key} has no effect: {home or 'neither Kafka nor Moldau has such a setting'}"]
    if home is not None:
        raise ConfigError(f"{key} is {home}, not a broker setting")
    raise ConfigError(f"unknown setting {key}" + (f" (did you mean {close}?)" if close else ""))
