"""The embedded consumer protocol: subscriptions and assignments of classic members, decoded for online migration.

int16 version | ConsumerProtocolSubscription or ConsumerProtocolAssignment

In a tenant's group the bytes hold the tenant's own topic names, which lack its `prefix`.
"""

from __future__ import annotations

import struct
from typing import TypeVar

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.group.assignors import Partitions
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol import codec
from moldau.core.protocol.messages.consumer_protocol import (
    AssignedPartitions,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from moldau.security.tenants.tenant import Tenant

M = TypeVar("M", ConsumerProtocolAssignment, ConsumerProtocolSubscription)

NEWEST = 3

_VERSION = struct.Struct(">h")


def version_of(data: bytes) -> int:
    """The version of a member's metadata, capped at the newest that we know. Raises CorruptData."""
    version: int = _VERSION.unpack_from(data)[0] if len(data) >= _VERSION.size else -1
    if version < 0:
        raise CorruptData("a subscription or assignment must begin with its version")
    return min(version, NEWEST)


def read(kind: type[M], data: bytes) -> M:
    """Decode a message; newer versions only append fields. Raises CorruptData."""
    message, _ = codec.decoder(kind, version_of(data))(data, _VERSION.size, len(data))
    return message


def owned_of(subscription: ConsumerProtocolSubscription, image: MetadataImage, prefix: str = "") -> Partitions:
    """The partitions that a member reports as owned."""
    return _by_id([(prefix + each.topic, each.partitions) for each in subscription.owned_partitions], image)


def assigned_of(assignment: ConsumerProtocolAssignment, image: MetadataImage, prefix: str = "") -> Partitions:
    """The partitions that the leader assigned to a member."""
    return _by_id([(prefix + each.topic, each.partitions) for each in assignment.assigned_partitions], image)


def write_assignment(partitions: Partitions, image: MetadataImage, version: int, tenant: Tenant | None = None) -> bytes:
    """Encode an assignment in `version`, without deleted topics and those that `tenant` cannot see."""
    topics = [(image.topics_by_id.get(topic_id), each) for topic_id, each in partitions.items()]
    named = sorted((topic.name, sorted(each)) for topic, each in topics if topic is not None)
    if tenant is not None:
        named = sorted((own, each) for name, each in named if (own := tenant.own_topic(name)) is not None)
    message = ConsumerProtocolAssignment([AssignedPartitions(name, each) for name, each in named])
    return _VERSION.pack(version) + codec.encoder(ConsumerProtocolAssignment, version)(message)


def with_stored_names(assignment: bytes, image: MetadataImage, tenant: Tenant) -> bytes:
    """Rewrite an assignment in a tenant's group with the names that operators use. Return b"" if it is invalid."""
    try:
        version, message = version_of(assignment), read(ConsumerProtocolAssignment, assignment)
    except CorruptData:
        return b""
    for assigned in message.assigned_partitions:
        # Other names stay, because a member without a tenant sends full names.
        if (stored := tenant.stored_topic(assigned.topic)) in image.topics_by_name:
            assigned.topic = stored
    return _VERSION.pack(version) + codec.encoder(ConsumerProtocolAssignment, version)(message)


def _by_id(topics: list[tuple[str, list[int]]], image: MetadataImage) -> Partitions:
    found: dict[bytes, frozenset[int]] = {}
    for name, partitions in topics:
        topic = image.topics_by_name.get(name)
        if topic is not None and partitions:
            found[topic.id] = found.get(topic.id, frozenset()).union(partitions)
    return found
