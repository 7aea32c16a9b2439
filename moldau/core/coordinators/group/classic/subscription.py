"""The topics that a classic consumer group subscribes to, decoded from its members' metadata.

Every subscription is decoded as version 0, because newer versions only append fields. Only the members of the last
generation are considered, not members that are still joining.
"""

from __future__ import annotations

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.group.classic.group import ClassicGroup
from moldau.core.coordinators.shard import leading_int16
from moldau.core.protocol import codec
from moldau.core.protocol.messages.consumer_protocol import ConsumerProtocolSubscription

CONSUMER = "consumer"


def subscribed_topics(group: ClassicGroup) -> frozenset[str] | None:
    """Return the subscribed topics of the group's last generation, or None if they are unknown."""
    if group.protocol_type != CONSUMER or group.generation_metadata is None:
        return None
    topics: set[str] = set()
    for metadata in group.generation_metadata:
        try:
            if leading_int16(metadata) < 0:
                return None
            subscription, _ = codec.decoder(ConsumerProtocolSubscription, 0)(metadata, 2, len(metadata))
        except CorruptData:
            return None
        topics.update(subscription.topics)
    return frozenset(topics)
