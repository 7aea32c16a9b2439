"""Encodes and decodes offsets and classic groups in `__consumer_offsets`. Records are written as in Kafka 4.3.

    key    | int16 type | group [topic, partition] |
    value  | int16 version | message |

An offset's key has type 1, or type 0 in very old logs. Its value is written in version 4, or in version 1 if the offset
has its own expiry time. A group's key has type 2, and its value is written in version 3.

Every version that Kafka ever wrote can be read. Keys of other types belong to other group types.
"""

from __future__ import annotations

import struct
from functools import cache, partial
from typing import NamedTuple

from moldau.core.base.ids import ZERO_UUID
from moldau.core.coordinators.shard import CoordinatorRecord, decode_value, encode_record, leading_int16
from moldau.core.protocol import codec
from moldau.core.protocol.stored.groups import (
    GroupMetadataKey,
    GroupMetadataValue,
    OffsetCommitKey,
    OffsetCommitValue,
)

LEGACY_OFFSET_TYPE = 0
OFFSET_TYPE = 1
GROUP_TYPE = 2

GROUP_VALUE_VERSION = 3
OFFSET_VALUE_VERSION = 4
OFFSET_VALUE_VERSION_WITH_EXPIRY = 1
VALUE_VERSION_MAX = 4

NO_EXPIRY = -1

_INT16 = struct.Struct(">h")
_OFFSET_KEY_PREFIX = _INT16.pack(OFFSET_TYPE)
# The codecs by version. A commit needs them for each partition, and these lookups are faster than the general ones.
_key_encoder = cache(partial(codec.encoder, OffsetCommitKey))
_key_decoder = cache(partial(codec.decoder, OffsetCommitKey))
_value_encoder = cache(partial(codec.encoder, OffsetCommitValue))


class OffsetKey(NamedTuple):
    group_id: str
    topic: str
    partition: int


class GroupKey(NamedTuple):
    group_id: str


class OffsetAndMetadata(NamedTuple):
    """A committed offset. Times are wall-clock milliseconds; `expires_ms` -1 means the broker's retention."""

    offset: int
    leader_epoch: int
    metadata: str
    committed_ms: int
    expires_ms: int = NO_EXPIRY
    topic_id: bytes = ZERO_UUID
    is_copied: bool = False  # whether a mirror has copied the offset from its source


def group_metadata(group_id: str, value: GroupMetadataValue) -> CoordinatorRecord:
    return encode_record(GroupMetadataKey(group_id), value, GROUP_VALUE_VERSION)


def group_tombstone(group_id: str) -> CoordinatorRecord:
    return encode_record(GroupMetadataKey(group_id), None)


def offset_key(key: OffsetKey) -> bytes:
    message = OffsetCommitKey(*key)
    return _OFFSET_KEY_PREFIX + _key_encoder(0)(message)


def offset_value(offset: OffsetAndMetadata) -> bytes:
    """Encode an offset. Only version 1 has an expiry time, and only version 4 a topic id."""
    version = OFFSET_VALUE_VERSION if offset.expires_ms == NO_EXPIRY else OFFSET_VALUE_VERSION_WITH_EXPIRY
    message = OffsetCommitValue(
        offset=offset.offset,
        leader_epoch=offset.leader_epoch,
        metadata=offset.metadata,
        commit_timestamp=offset.committed_ms,
        expire_timestamp=offset.expires_ms,
        topic_id=offset.topic_id,
        is_copied=offset.is_copied,
    )
    return _INT16.pack(version) + _value_encoder(version)(message)


def parse_key(key: bytes) -> OffsetKey | GroupKey | None:
    """Decode the key of an offset or a classic group. Return None for other record types.

    Raise CorruptData if the key is damaged.
    """
    kind = leading_int16(key)
    if kind in (OFFSET_TYPE, LEGACY_OFFSET_TYPE):
        offset, _ = _key_decoder(0)(key, 2, len(key))
        return OffsetKey(offset.group, offset.topic, offset.partition)
    if kind == GROUP_TYPE:
        group, _ = codec.decoder(GroupMetadataKey, 0)(key, 2, len(key))
        return GroupKey(group.group)
    return None


def parse_group(value: bytes) -> GroupMetadataValue:
    """Decode a group metadata value. Raise CorruptData if it is damaged."""
    return decode_value(GroupMetadataValue, value, VALUE_VERSION_MAX)


def parse_offset(value: bytes) -> OffsetAndMetadata:
    """Decode an offset value. Raise CorruptData if it is damaged."""
    message = decode_value(OffsetCommitValue, value, VALUE_VERSION_MAX)
    return OffsetAndMetadata(
        message.offset,
        message.leader_epoch,
        message.metadata,
        message.commit_timestamp,
        message.expire_timestamp,
        message.topic_id,
        message.is_copied,
    )
