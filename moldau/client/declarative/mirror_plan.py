"""Decides which differences `moldau apply` leaves alone because of a mirror. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.client.declarative.items import MIRROR, SETTING, TENANT, TOPIC, ItemKey, ItemValue, MirrorItem
from moldau.client.mirrors.lifecycle import selects
from moldau.client.mirrors.status import restart_advice
from moldau.core.base.errors import some_of
from moldau.core.protocol.mirrors import PROMOTED, is_copied, mirror_config


def _active_mirrors(items: Mapping[ItemKey, ItemValue]) -> dict[str, MirrorItem]:
    return {key.name: item for key, item in items.items() if isinstance(item, MirrorItem) and item.state != PROMOTED}


def held_by_mirrors(
    wanted: Mapping[ItemKey, ItemValue], current: Mapping[ItemKey, ItemValue], made: Collection[ItemKey]
) -> dict[ItemKey, str]:
    """Return the items that `moldau apply` must leave alone while a mirror is active, each with the mirror's name.

    Mirrored topics and their copied configs must be neither changed nor pruned. The mirror itself and its tenant may be
    changed, but not pruned.
    """
    held = {}
    for name, mirror in _active_mirrors(current).items():
        config = mirror_config(mirror.settings)
        topics = set(mirror.topics)
        for key in (*wanted, *made):
            follows_source = key.kind == TOPIC or (key.kind == SETTING and is_copied(config, key.part))
            is_needed = key in (ItemKey(MIRROR, name), ItemKey(TENANT, config.tenant))
            if (follows_source and key.name in topics) or (is_needed and key not in wanted):
                held[key] = name
    return held


def conflict_notes(wanted: Mapping[ItemKey, ItemValue], current: Mapping[ItemKey, ItemValue]) -> list[str]:
    """Return a note for each mirror that conflicts with the plan.

    A mirror conflicts if it selects a topic that is about to be created in this cluster. A promoted mirror, whose
    topics are already writable, conflicts if the files still declare that mirror.
    """
    notes = [
        f"{key} is promoted, and copies nothing; {restart_advice(key.name)}"
        for key, item in current.items()
        if key in wanted and isinstance(item, MirrorItem) and item.state == PROMOTED
    ]
    new_topics = [key.name for key in wanted if key.kind == TOPIC and key not in current]
    for name, mirror in _active_mirrors({**wanted, **current}).items():
        config = mirror_config(mirror.settings)
        if topics := [topic for topic in new_topics if selects(config, topic)]:
            notes.append(
                f"to copy {some_of(topics)} from the source instead, run `moldau mirror repair {name}` afterwards"
            )
    return notes
