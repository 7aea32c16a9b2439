"""Resolves what the console and the SQL port hide in a topic, if one column of some topic is masked."""

from __future__ import annotations

from contextlib import closing

from moldau.client.config import Connection
from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import TopicMask, column_rules


def mask_of(user: Connection, topic: str, column: str, of_topic: str = "") -> TopicMask:
    """Return the mask of `topic`, if `column` is masked in `of_topic`, or else in `topic` itself."""
    with closing(ServerMasks(column_rules(of_topic or topic, column))) as masks:
        return masks.resolver(user).mask(topic)


def hidden_fields(mask: TopicMask) -> set[str]:
    return {".".join(path) for rule in mask.value for path in rule.fields}
