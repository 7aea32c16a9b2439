"""Translates the configs of a source's topic, so that its copy keeps and accepts the same records."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.base.options import LONG_MAX, MIB
from moldau.core.log.config import LogConfig
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.protocol.mirrors import SCHEMAS_TOPIC

_UNLIMITED = str(LONG_MAX)
_TIMESTAMP_LIMITS = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")
# These topic configs decide which records are kept and accepted. They are copied even if the source's topic only
# inherits them from its brokers, because a stricter default here would delete or reject records.
_INHERITED = (
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    *_TIMESTAMP_LIMITS,
)


def copied_configs(overrides: Mapping[str, str], effective: Mapping[str, str], defaults: LogConfig) -> dict[str, str]:
    """Return the configs for a copy. `overrides` are set on the source's topic, and `effective` adds defaults."""
    options = topic_options()
    values = {**effective, **overrides}
    for key in _TIMESTAMP_LIMITS:
        # Kafka 3 has one older limit for both directions, which applies unless the newer limit is set.
        if values.get(key, _UNLIMITED) == _UNLIMITED:
            values[key] = values.get("message.timestamp.difference.max.ms", _UNLIMITED)
    if values.get("segment.bytes", "").isdecimal():  # Kafka 3 allows smaller segments
        values["segment.bytes"] = str(max(MIB, int(values["segment.bytes"])))
    inherited = [
        key
        for key in _INHERITED
        if key in values and values[key] != options[key].text(getattr(defaults, options[key].field))
    ]
    return {key: values[key] for key in (*inherited, *overrides) if key in options}


def fallback_configs(topic: str) -> dict[str, str]:
    """Return the configs for a copy whose source hides its own. They delete no record that the source may keep."""
    configs = {
        "cleanup.policy": "compact" if topic == SCHEMAS_TOPIC else "delete",
        "retention.ms": "-1",
        "retention.bytes": "-1",
    }
    return configs | dict.fromkeys(_TIMESTAMP_LIMITS, _UNLIMITED)
