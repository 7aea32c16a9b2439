"""Spare copies of topics' `moldau.` settings, in a form that Apache Kafka's nodes keep. Pure.

Apache Kafka skips a topic's setting that it does not know, so its snapshots lack it. A node of ours that begins with
such a snapshot would take unconditional appends to an event store. Kafka does keep every setting of a broker, and acts
on none of a broker that is not there. So each such setting is written a second time, for the broker -1 and under the
topic's id. That record gives the topic its setting where the first one is missing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from moldau.core.base.errors import CorruptData
from moldau.core.base.ids import uuid_from_text, uuid_text
from moldau.core.metadata.confined import OURS, own_settings
from moldau.core.metadata.decision import Record
from moldau.core.metadata.draft import ImageDraft
from moldau.core.metadata.image import ClusterImage, ResourceType
from moldau.core.protocol.stored.metadata import ConfigRecord, RemoveTopicRecord, TopicRecord

NOBODY = "-1"  # Kafka's controllers need a number here; no request can name this one
KIND = "spare"  # in the keys of `image.kept`


def of(image: ClusterImage, records: Sequence[Record]) -> Iterator[ConfigRecord]:
    """What goes with records that are decided over `image`, behind them."""
    made: dict[str, bytes] = {}
    for record in records:
        if isinstance(record, TopicRecord):
            made[record.name] = record.topic_id
        elif isinstance(record, RemoveTopicRecord) and record.topic_id in image.topics_by_id:
            settings = image.config(ResourceType.TOPIC, image.topics_by_id[record.topic_id].name)
            yield from (_spare(_name(record.topic_id, key), None) for key in own_settings(settings))
        elif isinstance(record, ConfigRecord) and _is_own(record):
            id = made.get(record.resource_name) or image.topics_by_name[record.resource_name].id
            yield _spare(_name(id, record.name), record.value)


def amends(image: ClusterImage) -> list[ConfigRecord]:
    """What other controllers left undone: an earlier release wrote no copies, and Apache Kafka removes none."""
    wanted = {
        _name(image.topics_by_name[name].id, key): settings[key]
        for (kind, name), settings in image.configs.items()
        if kind == ResourceType.TOPIC and name in image.topics_by_name
        for key in own_settings(settings)
    }
    there = {record.name: record.value for key, record in image.kept.items() if key[0] == KIND}
    return [_spare(name, wanted.get(name)) for name in sorted(wanted | there) if wanted.get(name) != there.get(name)]


def _is_own(record: ConfigRecord) -> bool:
    """Whether it is a topic's setting that Apache Kafka does not know."""
    return record.resource_type == ResourceType.TOPIC and record.name.startswith(OURS)


def is_spare(record: ConfigRecord) -> bool:
    """Whether it is a copy, and no broker's setting."""
    return record.resource_type == ResourceType.BROKER and record.resource_name == NOBODY


def replay(draft: ImageDraft, record: ConfigRecord) -> None:
    """Keep a copy for snapshots, and give its topic the setting unless it has it."""
    if record.value is None:
        draft.kept.discard((KIND, record.name))
        return
    draft.kept[KIND, record.name] = record
    id, _, key = record.name.partition(".")
    try:
        resource = ResourceType.TOPIC, draft.topic(uuid_from_text(id)).name
    except (ValueError, CorruptData):  # Apache Kafka's controller has deleted the topic
        return
    settings = draft.configs.get(resource) or {}
    if key not in settings:
        draft.configs[resource] = {**settings, key: record.value}


def _name(topic_id: bytes, key: str) -> str:
    return f"{uuid_text(topic_id)}.{key}"


def _spare(name: str, value: str | None) -> ConfigRecord:
    return ConfigRecord(resource_type=ResourceType.BROKER, resource_name=NOBODY, name=name, value=value)
