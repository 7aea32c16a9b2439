"""DescribeConfigs entries of groups, client metrics subscriptions and loggers. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.core.base.options import Option
from moldau.core.metadata.config_view import Row, Source, Synonym, ValueType, documentation, shown, value_type
from moldau.core.metadata.resource_configs import client_metrics_options, group_options

# Group configs without a broker-level default.
_UNNAMED_BY_BROKERS = frozenset({"share.auto.offset.reset", "share.isolation.level", "share.renew.acknowledge.enable"})


def group_rows(own: Mapping[str, str], brokers: Iterable[Row] = ()) -> list[Row]:
    """All configs of a group with the overrides `own`, sorted by name. The defaults come from `brokers`."""
    theirs = {row.name: row.synonyms for row in brokers}
    rows: list[Row] = []
    for key, option in sorted(group_options().items()):
        name = key if key in _UNNAMED_BY_BROKERS else f"group.{key}"
        defaults = theirs.get(name) or [Synonym(name, option.text(option.default), Source.DEFAULT)]
        rows.append(_row(option, own, Source.GROUP, defaults))
    return rows


def client_metrics_rows(own: Mapping[str, str]) -> list[Row]:
    """All configs of a client metrics subscription with the overrides `own`, sorted by name."""
    return [_row(option, own, Source.CLIENT_METRICS, []) for _, option in sorted(client_metrics_options().items())]


def logger_rows(levels: Mapping[str, str]) -> list[Row]:
    """The level of every logger, by name."""
    return [Row(name, level, Source.LOGGER, False, ValueType.UNKNOWN, [], "") for name, level in sorted(levels.items())]


def _row(option: Option, own: Mapping[str, str], source: Source, defaults: list[Synonym]) -> Row:
    key = option.key
    text = documentation(option)
    if key not in own:
        value, source = defaults[0][1:] if defaults else (option.text(option.default), Source.DEFAULT)
        return Row(key, value, source, False, value_type(option), defaults, text)
    value = shown(option, own[key])
    return Row(key, value, source, False, value_type(option), [Synonym(key, value, source), *defaults], text)
