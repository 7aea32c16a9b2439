"""A Produce of one batch reads as the codec reads it, whatever the bytes, and its answer is the codec's."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.protocol import codec, produce_fast_path
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from moldau.core.protocol.produce_fast_path import FLEXIBLE_SINCE, IDS_SINCE, SingleBatchProduce, encode_response
from tests.support.scale import examples, slow_after_first
from tests.support.wire import message_values

VERSIONS = range(3, 14)
ID = bytes(range(16))


def request_of(version: int, name: str, records: bytes | None, index: int = 0, **others: Any) -> ProduceRequest:
    by_id = version >= IDS_SINCE
    topic = TopicProduceData("" if by_id else name, ID if by_id else bytes(16), [PartitionProduceData(index, records)])
    return ProduceRequest(**{"transactional_id": None, "acks": -1, "timeout_ms": 1500, "topic_data": [topic]} | others)


def read(decode: Any, data: bytes, start: int = 0) -> Any:
    """The message as the codec names it and where it ends, or that it is malformed."""
    buffer = memoryview(b"-" * start + data)
    try:
        made, stop = decode(buffer, start, len(buffer))
    except CorruptData:
        return CorruptData
    return (made.whole() if isinstance(made, SingleBatchProduce) else made), stop


def same(version: int, data: bytes, start: int = 0) -> bool:
    ours = produce_fast_path.decoder(ProduceRequest, version)
    theirs = codec.decoder(ProduceRequest, version)
    return bool(read(ours, data, start) == read(theirs, data, start))


@pytest.mark.parametrize("version", VERSIONS)
@given(
    name=st.text(min_size=1, max_size=20),
    size=st.one_of(st.integers(0, 300), st.integers(16_370, 16_400)),
    index=st.integers(-(1 << 31), (1 << 31) - 1),
    acks=st.integers(-(1 << 15), (1 << 15) - 1),
)
@settings(max_examples=examples(15), deadline=None)
def test_one_batch_is_read_as_the_codec_reads_it(version: int, name: str, size: int, index: int, acks: int) -> None:
    request = request_of(version, name, b"\x00" * size, index, acks=acks)
    data = codec.encoder(ProduceRequest, version)(request)
    assert same(version, data, start=7)
    made, _ = produce_fast_path.decoder(ProduceRequest, version)(memoryview(data), 0, len(data))
    smallest = 0 if version >= FLEXIBLE_SINCE else 23  # up to the byte that names the codec
    assert isinstance(made, SingleBatchProduce) == (
        smallest <= size <= 16_382 and (version >= IDS_SINCE or len(name.encode()) < 63)
    )


@pytest.mark.parametrize("version", slow_after_first(VERSIONS))
@given(seed=st.integers(0, 1 << 32))
@settings(max_examples=examples(50), deadline=None)
def test_malformed_bytes_mean_what_they_mean_to_the_codec(version: int, seed: int) -> None:
    random = Random(seed)
    data = bytearray(codec.encoder(ProduceRequest, version)(request_of(version, "orders", random.randbytes(90))))
    for _ in range(random.randint(1, 3)):
        place = random.choice((random.randrange(min(34, len(data))), random.randrange(len(data))))
        data[place] = random.choice((0, 1, 2, 3, 127, 128, 129, 255, random.randrange(256)))
    cut = random.choice((len(data), random.randrange(len(data))))
    assert same(version, bytes(data[:cut]) + random.choice((b"", b"\x00", b"\x00\x00\x00")))


@pytest.mark.parametrize("version", VERSIONS)
def test_other_requests_are_decoded_as_by_the_general_codec(version: int) -> None:
    two = [PartitionProduceData(0, b"a"), PartitionProduceData(1, b"b")]
    whole = request_of(version, "t", None)
    others = [
        whole,
        request_of(version, "t", b"abc" * 30, transactional_id="mine"),
        request_of(version, "t", b"abc" * 30, topic_data=[]),
        request_of(version, "t", b"abc" * 30, topic_data=[TopicProduceData("", ID, two)]),
        request_of(version, "t", b"abc" * 30, topic_data=whole.topic_data * 2),
        *(message_values.arbitrary(ProduceRequest, version, Random(seed)) for seed in range(50)),
    ]
    for request in others:
        assert same(version, codec.encoder(ProduceRequest, version)(request))


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("name", ["t", "a-topic.of_more", "ž" * 20])
def test_the_response_bytes_equal_those_of_the_general_codec(version: int, name: str) -> None:
    data = codec.encoder(ProduceRequest, version)(request_of(version, name, b"abc" * 30, index=7))
    made, _ = produce_fast_path.decoder(ProduceRequest, version)(memoryview(data), 0, len(data))
    assert isinstance(made, SingleBatchProduce)
    part = PartitionProduceResponse(7, 0, 1 << 40, 1_700_000_000_000, 12)
    by_id = version >= IDS_SINCE
    topic = TopicProduceResponse("" if by_id else name, ID if by_id else bytes(16), [part])
    encoded = codec.encoder(ProduceResponse, version)(ProduceResponse([topic]))
    assert encode_response(made, version, 1 << 40, 1_700_000_000_000, 12) == encoded
