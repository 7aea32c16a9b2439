"""A follower's Fetch of one partition is read and written as the codec does it, whatever the bytes; its answer too."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.protocol import codec, fetch_fast_path
from moldau.core.protocol.fetch_fast_path import SINCE, UNTIL, SinglePartitionFetch, encode_response
from moldau.core.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ForgottenTopic,
    PartitionData,
    ReplicaState,
)
from tests.support.scale import examples
from tests.support.wire import message_values

VERSIONS = range(4, 19)
ID = bytes(range(16))
INT = st.integers(-(1 << 31), (1 << 31) - 1)
LONG = st.integers(-(1 << 63), (1 << 63) - 1)


def request_of(part: FetchPartition, **others: Any) -> FetchRequest:
    given = {"replica_state": ReplicaState(2, 40), "max_wait_ms": 500, "min_bytes": 1, "max_bytes": 1 << 20}
    return FetchRequest(**{"topics": [FetchTopic(topic_id=ID, partitions=[part])], "session_epoch": 7} | given | others)


def read(decode: Any, data: bytes, start: int = 0) -> Any:
    """The message as the codec names it and where it ends, or that it is malformed."""
    buffer = memoryview(b"-" * start + data)
    try:
        made, stop = decode(buffer, start, len(buffer))
    except CorruptData:
        return CorruptData
    return (made.whole() if isinstance(made, SinglePartitionFetch) else made), stop


def same(version: int, data: bytes, start: int = 0) -> bool:
    ours = fetch_fast_path.decoder(FetchRequest, version)
    theirs = codec.decoder(FetchRequest, version)
    return bool(read(ours, data, start) == read(theirs, data, start))


@pytest.mark.parametrize("version", range(SINCE, UNTIL + 1))
@given(numbers=st.tuples(INT, INT, LONG, INT, LONG, INT), others=st.tuples(INT, INT, INT, INT, INT), epoch=LONG)
@settings(max_examples=examples(10), deadline=None)
def test_one_partition_is_read_and_written_as_the_codec_does_it(
    version: int, numbers: tuple[int, ...], others: tuple[int, ...], epoch: int
) -> None:
    names = ("max_wait_ms", "min_bytes", "max_bytes", "session_id", "session_epoch")
    state = ReplicaState(5, epoch)
    request = request_of(FetchPartition(*numbers), replica_state=state, **dict(zip(names, others, strict=True)))
    data = codec.encoder(FetchRequest, version)(request)
    assert fetch_fast_path.encoder(version)(request) == data
    assert same(version, data, start=7)
    assert isinstance(
        fetch_fast_path.decoder(FetchRequest, version)(memoryview(data), 0, len(data))[0], SinglePartitionFetch
    )


@pytest.mark.slow
@pytest.mark.parametrize("version", range(SINCE, UNTIL + 1))
@given(seed=st.integers(0, 1 << 32))
@settings(max_examples=examples(50), deadline=None)
def test_malformed_bytes_mean_what_they_mean_to_the_codec(version: int, seed: int) -> None:
    random = Random(seed)
    data = bytearray(codec.encoder(FetchRequest, version)(request_of(FetchPartition(3, fetch_offset=9))))
    for _ in range(random.randint(1, 3)):
        data[random.randrange(len(data))] = random.choice((0, 1, 2, 3, 127, 128, 129, 255, random.randrange(256)))
    cut = random.choice((len(data), random.randrange(len(data))))
    assert same(version, bytes(data[:cut]) + random.choice((b"", b"\x00", b"\x00\x00\x00")))


@pytest.mark.parametrize("version", VERSIONS)
def test_other_requests_are_handled_as_by_the_general_codec(version: int) -> None:
    part = FetchPartition(0, fetch_offset=1)
    names = ForgottenTopic(topic_id=ID, partitions=[1])
    others = [message_values.arbitrary(FetchRequest, version, Random(seed)) for seed in range(50)]
    others += (
        []
        if version < SINCE
        else [
            request_of(part),
            request_of(part, replica_state=ReplicaState()),
            request_of(part, isolation_level=1),
            request_of(part, topics=[]),
            request_of(part, topics=[FetchTopic(topic_id=ID, partitions=[part, part])]),
            request_of(part, topics=[FetchTopic(topic_id=ID, partitions=[part])] * 2),
            request_of(part, forgotten_topics_data=[names]),
            request_of(part, rack_id="a"),
            request_of(part, cluster_id="c"),
            request_of(FetchPartition(0, replica_directory_id=ID if version > 16 else bytes(16))),
            request_of(FetchPartition(0, high_watermark=4 if version > 17 else (1 << 63) - 1)),
        ]
    )
    for request in others:
        data = codec.encoder(FetchRequest, version)(request)
        assert fetch_fast_path.encoder(version)(request) == data
        assert same(version, data)


@pytest.mark.parametrize("version", range(SINCE, UNTIL + 1))
@pytest.mark.parametrize("size", [1, 126, 127, 20_000])
def test_the_response_bytes_equal_those_of_the_general_codec(version: int, size: int) -> None:
    records = bytes(size)
    part = PartitionData(3, 0, 1 << 40, 1 << 39, 17, aborted_transactions=None, records=records)
    response = FetchResponse(session_id=99, responses=[FetchableTopicResponse(topic_id=ID, partitions=[part])])
    encode = fetch_fast_path.chunk_encoder(version)
    answer = encode_response(99, ID, 3, (1 << 40, 1 << 39, 17), [records[:5], records[5:]])
    assert answer.sent == size
    assert b"".join(encode(answer)) == b"".join(encode(response)) == codec.encoder(FetchResponse, version)(response)


def test_a_version_after_the_last_tested_one_uses_the_general_codec(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch_fast_path, "UNTIL", UNTIL - 1)
    assert fetch_fast_path.decoder(FetchRequest, UNTIL) is codec.decoder(FetchRequest, UNTIL)
    assert fetch_fast_path.encoder(UNTIL) is codec.encoder(FetchRequest, UNTIL)
