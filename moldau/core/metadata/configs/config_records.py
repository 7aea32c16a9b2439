"""Validates topic configs, and builds and replays ConfigRecords."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import SHORT_MAX, Option, parse, table
from moldau.core.log.config import KEY_VERSION, LogConfig
from moldau.core.metadata.configs import remote_topics, shadow_topic_configs
from moldau.core.metadata.image.metadata_delta import MetadataDelta
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.protocol.stored.metadata import ConfigRecord
from moldau.security.tenants.settings import TENANT_RESOURCE, tenant_from

CONDITION = "moldau.append.condition"

TOO_LONG = f"A config name or value may have {SHORT_MAX} bytes at most."


def topic_options() -> Mapping[str, Option]:
    return table(LogConfig)


def too_long(text: str | None) -> bool:
    """Return whether a name or value is too long for Kafka to read it back from the metadata log."""
    return text is not None and len(text) > SHORT_MAX // 4 and len(text.encode()) > SHORT_MAX


def topic_config_problem(settings: Mapping[str, str]) -> str | None:
    """Validate topic configs, and return Kafka's message for the first error, or None."""
    for key, value in settings.items():
        if key not in topic_options():
            return f"Unknown topic config name: {key}"
        if too_long(value):
            return TOO_LONG
    try:
        config = parse(LogConfig, settings)
    except ConfigError as error:
        return str(error)
    if config.min_compaction_lag_ms > config.max_compaction_lag_ms:
        return (
            f"conflict topic config setting min.compaction.lag.ms ({config.min_compaction_lag_ms}) > "
            f"max.compaction.lag.ms ({config.max_compaction_lag_ms})"
        )
    if config.conditional and "compact" in config.cleanup_policy:
        return "moldau.append.condition=key-version needs all records of a key: cleanup.policy cannot include compact"
    return None


def is_conditional(settings: Mapping[str, str]) -> bool:
    """Return whether these topic configs enable conditional append."""
    return settings.get(CONDITION, "").strip() == KEY_VERSION


def ineffective_configs(settings: Mapping[str, str]) -> list[str]:
    """Return the keys among these topic configs that are accepted but have no effect."""
    options = topic_options()
    return [key for key, text in settings.items() if key in options and options[key].has_no_effect(text)]


def change_records(
    kind: int, name: str, before: Mapping[str, str], after: Mapping[str, str], always: Iterable[str] = ()
) -> list[ConfigRecord]:
    """Return the records that change a resource's configs. The keys in `always` are written even if unchanged."""
    changed = {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
    return [ConfigRecord(kind, name, key, after.get(key)) for key in sorted(changed.union(always))]


def _replay(draft: MetadataDelta, record: ConfigRecord) -> None:
    """Apply a ConfigRecord to the metadata, including its effect on tenants and tiered topics."""
    if shadow_topic_configs.is_shadow_record(record):
        shadow_topic_configs.replay(draft, record)
        return
    resource = (record.resource_type, record.resource_name)
    before = draft.configs.get(resource) or {}
    settings = dict(before)
    if record.value is None:
        settings.pop(record.name, None)
    else:
        settings[record.name] = record.value
    draft.configs.set_or_discard(resource, settings)
    if record.resource_type == ResourceType.TOPIC and remote_topics.is_tiered(before) > remote_topics.is_tiered(
        settings
    ):
        remote_topics.note_deletion(draft, record.resource_name, draft.topic_id(record.resource_name), before)
    if record.resource_type == TENANT_RESOURCE:
        if settings:
            draft.tenants[record.resource_name] = tenant_from(record.resource_name, settings)
        else:
            draft.tenants.discard(record.resource_name)


REPLAY: dict[type, Callable[[MetadataDelta, Any], None]] = {ConfigRecord: _replay}


def dump(image: MetadataImage) -> Iterator[ConfigRecord]:
    """Yield the records that recreate all dynamic configs in a snapshot."""
    for (resource_type, name), settings in image.configs.items():
        for key, value in settings.items():
            yield ConfigRecord(resource_type=resource_type, resource_name=name, name=key, value=value)
