"""Builds the DescribeConfigs entries of groups, client metrics subscriptions and loggers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.core.base.options import Option
from moldau.core.metadata.configs.config_view import (
    ConfigEntry,
    ConfigSource,
    ConfigSynonym,
    ConfigType,
    display_value,
    option_entry,
)
from moldau.core.metadata.configs.resource_configs import client_metrics_options, group_options

# These group configs have no broker-level default.
_UNNAMED_BY_BROKERS = (
    "share.auto.offset.reset",
    "share.isolation.level",
    "share.renew.",
    "errors.deadletterqueue.",
    "moldau.",
)


def group_entries(own: Mapping[str, str], brokers: Iterable[ConfigEntry] = ()) -> list[ConfigEntry]:
    """Return the DescribeConfigs entries of a group with the overrides `own`, sorted by name.

    The defaults come from `brokers`, the entries of the broker's configs.
    """
    broker_values = {row.name: row.synonyms for row in brokers}
    rows: list[ConfigEntry] = []
    for key, option in sorted(group_options().items()):
        name = key if key.startswith(_UNNAMED_BY_BROKERS) else f"group.{key}"
        defaults = broker_values.get(name) or [ConfigSynonym(name, option.text(option.default), ConfigSource.DEFAULT)]
        rows.append(_entry(option, own, ConfigSource.GROUP, defaults))
    return rows


def client_metrics_entries(own: Mapping[str, str]) -> list[ConfigEntry]:
    """Return the DescribeConfigs entries of a metrics subscription with the overrides `own`."""
    return [
        _entry(option, own, ConfigSource.CLIENT_METRICS, []) for _, option in sorted(client_metrics_options().items())
    ]


def logger_entries(levels: Mapping[str, str]) -> list[ConfigEntry]:
    return [
        ConfigEntry(name, level, ConfigSource.LOGGER, False, ConfigType.UNKNOWN, [], "")
        for name, level in sorted(levels.items())
    ]


def _entry(option: Option, own: Mapping[str, str], source: ConfigSource, defaults: list[ConfigSynonym]) -> ConfigEntry:
    """Describe one config of a resource. A value in `own` overrides the defaults."""
    if option.key not in own:
        return option_entry(option, defaults[0].value if defaults else option.text(option.default), defaults)
    value = display_value(option, own[option.key])
    return option_entry(option, value, [ConfigSynonym(option.key, value, source), *defaults])
