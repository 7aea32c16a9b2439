"""Fast path for a follower's Fetch of a single partition: one struct each for the request and the response.

Followers send this kind of Fetch whenever only one partition has new records. The generic codec would build five nested
objects for the request and five for the response. All other requests, including malformed ones, use the generic codec.
The fast path supports versions 15 to 18, where a tagged field identifies the follower.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from moldau.core.protocol import codec
from moldau.core.protocol.decoder_generator import Decoder
from moldau.core.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ReplicaState,
)
from moldau.core.protocol.primitives import Buffer, uvarint

SINCE = 15
UNTIL = 18  # A later version may have another layout, so it uses the generic codec until it is tested here.
ONE = 2  # the compact encoding of an array length of one

# The request's layout: wait time, size limits, isolation level and session; one topic with one partition; `_TRAILER`;
# the follower's id and epoch; an empty list of tags.
_REQUEST = struct.Struct(">iiibiiB16sBiiqiqi7siqB")
# These fixed bytes say that the partition and topic have no tags, and that there are no forgotten topics and no rack.
# They end with the header of the request's only tagged field, which has tag 1 and 13 bytes.
_TRAILER = b"\0\0\1\1\1\1\x0d"
_pack_request = _REQUEST.pack
# Tagged fields that have these default values are not encoded.
DEFAULT_REPLICA_STATE = ReplicaState()
DEFAULT_PARTITION = FetchPartition()
# The response's layout: throttle time, error and session; one topic; one partition with its index, error and offsets,
# and with no aborted transactions and no preferred read replica.
_RESPONSE = struct.Struct(">ihiB16sBihqqqBi").pack
_TAGS = bytes(3)  # no tags for the partition, the topic and the response


class SinglePartitionFetch(msgspec.Struct, gc=False):
    """A follower's Fetch request for one partition, in flat form."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    session_id: int
    session_epoch: int
    topic_id: bytes
    asked: FetchPartition
    follower: int
    follower_epoch: int
    metered: bool = False  # whether the fetched bytes count against a quota

    def whole(self) -> FetchRequest:
        """Convert this flat request to a regular FetchRequest."""
        return FetchRequest(
            replica_state=ReplicaState(self.follower, self.follower_epoch),
            max_wait_ms=self.max_wait_ms,
            min_bytes=self.min_bytes,
            max_bytes=self.max_bytes,
            session_id=self.session_id,
            session_epoch=self.session_epoch,
            topics=[FetchTopic(topic_id=self.topic_id, partitions=[self.asked])],
        )


class SinglePartitionFetchResponse(msgspec.Struct, gc=False):
    """An encoded response with the records of one partition."""

    topic_id: bytes
    sent: int  # bytes of records
    body: bytes


def decoder(_cls: type[FetchRequest], version: int) -> Decoder:
    """Build a Fetch decoder that returns a `SinglePartitionFetch` if possible, and otherwise a FetchRequest."""
    generic: Decoder = codec.decoder(FetchRequest, version)
    if not SINCE <= version <= UNTIL:
        return generic
    size = _REQUEST.size
    read = _REQUEST.unpack_from

    def decode(buffer: Buffer, start: int, end: int) -> tuple[Any, int]:
        """Decode a follower's single-partition Fetch with one struct, or fall back to the generic decoder."""
        if end - start == size:
            (
                max_wait_ms,
                min_bytes,
                max_bytes,
                isolation,
                session_id,
                session_epoch,
                topics,
                topic_id,
                partitions,
                index,
                leader_epoch,
                offset,
                last_epoch,
                log_start,
                partition_max_bytes,
                trailer,
                follower,
                follower_epoch,
                tags,
            ) = read(buffer, start)
            if trailer == _TRAILER and topics == partitions == ONE and isolation == tags == 0:
                asked = FetchPartition(index, leader_epoch, offset, last_epoch, log_start, partition_max_bytes)
                return (
                    SinglePartitionFetch(
                        max_wait_ms,
                        min_bytes,
                        max_bytes,
                        session_id,
                        session_epoch,
                        topic_id,
                        asked,
                        follower,
                        follower_epoch,
                    ),
                    end,
                )
        return generic(buffer, start, end)

    return decode


def encoder(version: int) -> Callable[[FetchRequest], bytes]:
    """Build a Fetch request encoder with a fast path for one partition. Its output equals the generic codec's."""
    generic = codec.encoder(FetchRequest, version)
    if not SINCE <= version <= UNTIL:
        return generic

    def encode(request: FetchRequest) -> bytes:
        """Encode a follower's single-partition Fetch with one struct, or fall back to the generic encoder."""
        topics = request.topics
        if len(topics) == 1 and len(topics[0].partitions) == 1 and not request.forgotten_topics_data:
            topic = topics[0]
            state = request.replica_state
            asked = topic.partitions[0]
            if (
                state.replica_id != DEFAULT_REPLICA_STATE.replica_id
                and not request.isolation_level
                and not request.rack_id
                and request.cluster_id is None
                and request.stream_queries is None
                and not request.counts_only
                and asked.replica_directory_id == DEFAULT_PARTITION.replica_directory_id
                and asked.high_watermark == DEFAULT_PARTITION.high_watermark
            ):
                return _pack_request(
                    request.max_wait_ms,
                    request.min_bytes,
                    request.max_bytes,
                    0,
                    request.session_id,
                    request.session_epoch,
                    ONE,
                    topic.topic_id,
                    ONE,
                    asked.partition,
                    asked.current_leader_epoch,
                    asked.fetch_offset,
                    asked.last_fetched_epoch,
                    asked.log_start_offset,
                    asked.partition_max_bytes,
                    _TRAILER,
                    state.replica_id,
                    state.replica_epoch,
                    0,
                )
        return generic(request)

    return encode


def encode_response(
    session_id: int,
    topic_id: bytes,
    index: int,
    watermarks: tuple[int, int, int],
    records: Sequence[Buffer],
) -> SinglePartitionFetchResponse:
    """Encode a response to a follower. `watermarks` is (high watermark, last stable offset, log start offset)."""
    size = sum(map(len, records))
    head = _RESPONSE(0, 0, session_id, ONE, topic_id, ONE, index, 0, *watermarks, 0, -1)
    return SinglePartitionFetchResponse(topic_id, size, b"".join((head, uvarint(size + 1), *records, _TAGS)))


def chunk_encoder(version: int) -> Callable[[Any], list[Any]]:
    """Build a chunk encoder for Fetch responses that passes already encoded responses through."""
    generic = codec.chunk_encoder(FetchResponse, version)

    def encode(answer: Any) -> list[Any]:
        return [answer.body] if type(answer) is SinglePartitionFetchResponse else generic(answer)

    return encode
