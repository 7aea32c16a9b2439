"""The fast path for a Produce request with a single batch.

One `struct` format decodes the request, and another encodes the response.

The generic codec builds four nested objects for the request and four for the response, which takes a quarter of such a
request's CPU time. The fast path needs a flexible version (9 or later). The generic codec still handles requests with
several topics or partitions, a transactional id, tags or long names, and malformed input.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

import msgspec

from moldau.core.protocol import codec
from moldau.core.protocol.decoder_generator import Decoder
from moldau.core.protocol.framing import HEAD
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.protocol.primitives import SHORT_LIMIT, Buffer

SINCE = 9  # the first flexible version
IDS_SINCE = 13
ID_BYTES = 16
NAME_AT = 8  # the position of the topic, after the transactional id, acks, timeout and topic count
ONE = 2  # the compact encoding of an array length of one
TAGS = bytes(3)  # no tags for the partition, the topic and the request
RESPONSE_BODY_AT = 9  # after the size, the correlation id and the header's tags


class SingleBatchProduce(msgspec.Struct, gc=False):
    """A Produce request with one batch, in flat form. `key` is the topic's name or id as it was sent."""

    acks: int
    timeout_ms: int
    topic: str  # empty in versions that name topics by id
    key: bytes
    index: int
    records: Any  # a memoryview of the input, as in `ProduceRequest`

    def without_records(self) -> SingleBatchProduce:
        """Return a copy without the records, which refer to the receive buffer."""
        return msgspec.structs.replace(self, records=None)

    def whole(self) -> ProduceRequest:
        """Convert this flat request to a regular ProduceRequest."""
        parts = [PartitionProduceData(self.index, self.records)]
        named = (
            TopicProduceData(self.topic, bytes(ID_BYTES), parts)
            if self.topic
            else TopicProduceData("", self.key, parts)
        )
        return ProduceRequest(None, self.acks, self.timeout_ms, [named])


# Request readers, indexed by the length byte of the topic name. They read the transactional id, acks, timeout, topic
# count, name, partition count, partition index, and size of the records.
_BY_NAME = tuple(struct.Struct(f">bhibx{max(0, n - 1)}sbiBB").unpack_from for n in range(SHORT_LIMIT))
_BY_ID = struct.Struct(f">bhib{ID_BYTES}sbiBB").unpack_from
read_tags = struct.Struct(f"{len(TAGS)}s").unpack_from

# Response writers. They write the topic count, topic name or id, partition count, partition index, error, base offset,
# append time, log start offset, and an empty list of record errors. The remaining fields are zero.
_NAMED = tuple(struct.Struct(f">BB{n}sBihqqqB8x").pack for n in range(SHORT_LIMIT))
_WITH_ID = struct.Struct(f">B{ID_BYTES}sBihqqqB8x").pack


def decoder(_cls: type[ProduceRequest], version: int) -> Decoder:
    """Build a Produce decoder that returns a `SingleBatchProduce` if possible, and otherwise a ProduceRequest."""
    generic: Decoder = codec.decoder(ProduceRequest, version)
    if version < SINCE:
        return generic
    by_id = version >= IDS_SINCE

    def decode(buffer: Buffer, start: int, end: int) -> tuple[Any, int]:
        """Decode a single-batch Produce request with one struct, or fall back to the generic decoder."""
        try:
            if by_id:
                at = start + NAME_AT + ID_BYTES + 6
                read, topic = _BY_ID, ""
            else:
                length = buffer[start + NAME_AT]
                at = start + NAME_AT + length + 6
                read = _BY_NAME[length]
            transactional, acks, timeout_ms, topics, key, partitions, index, size, more = read(buffer, start)
            if size > 127:
                size += (more - 1) << 7
                at += 1
            stop = at + size - 1
            if (
                transactional == 0
                and topics == partitions == ONE
                and more < 128
                and size
                and key
                and stop + len(TAGS) == end
                and read_tags(buffer, stop)[0] == TAGS
            ):
                if not by_id:
                    topic = key.decode()
                return SingleBatchProduce(acks, timeout_ms, topic, key, index, buffer[at:stop]), end
        except (IndexError, struct.error, UnicodeDecodeError):
            pass
        return generic(buffer, start, end)

    return decode


def encode_response(single: SingleBatchProduce, base_offset: int, append_time_ms: int, log_start_offset: int) -> bytes:
    """Encode the Produce response for one appended batch. The bytes are the same as the generic codec's."""
    key = single.key
    if single.topic:
        size = len(key)
        return _NAMED[size](ONE, size + 1, key, ONE, single.index, 0, base_offset, append_time_ms, log_start_offset, 1)
    return _WITH_ID(ONE, key, ONE, single.index, 0, base_offset, append_time_ms, log_start_offset, 1)


# The precomputed layout of repeated Produce requests. It is a plain tuple, which is fast to unpack. Its items are:
# - a function that reads frame size, API key and version, correlation id, common bytes, partition and records' length
# - the common bytes, which are equal in all these requests: from the client id to the partition count
# - the position of the records' length, a varint of up to two bytes that holds their size plus one
# - a function that writes the whole response frame
# - the response's size and its common bytes
RepeatedLayout = tuple[Callable[[Buffer], tuple[Any, ...]], bytes, int, Callable[..., bytes], int, bytes]


def repeated_layout(header: bytes, single: SingleBatchProduce) -> RepeatedLayout:
    """Precompute the structs that read further Produce requests like `single` and write their responses.

    The structs cover whole frames, and apply only to requests with the same header, acks, timeout and topic.
    """
    topic = bytes([ONE, len(single.key) + 1] if single.topic else [ONE]) + single.key + bytes([ONE])
    common = header[HEAD.size :] + struct.pack(">xhi", single.acks, single.timeout_ms) + topic
    request = struct.Struct(f">iii{len(common)}sIBB")
    response = struct.Struct(f">iix{len(topic)}si2xqqqB8x")
    return request.unpack_from, common, request.size - 2, response.pack, response.size - 4, topic
