"""The frames of stored records, byte for byte, and what is corrupt in them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.protocol import codec
from moldau.core.protocol.stored import frame
from moldau.core.protocol.stored.consumer_groups import ConsumerGroupMemberMetadataValue
from moldau.core.protocol.stored.metadata import FeatureLevelRecord, TopicRecord

TOPIC = TopicRecord("a", bytes(range(16)))


def test_a_metadata_record_has_a_frame_of_three_varints() -> None:
    encoded = frame.encode_metadata(TOPIC, 0)
    assert encoded == b"\x01\x02\x00" + b"\x02a" + bytes(range(16)) + b"\x00"
    assert frame.decode_metadata(encoded) == TOPIC
    assert frame.decode_metadata(memoryview(encoded)) == TOPIC


def test_a_member_record_written_by_kafka_is_decoded() -> None:
    """Written by 4.3.1 for a KIP-848 consumer: its last field is a tagged struct that is null, in one byte."""
    value = b"\0\0\0\0\x08rdkafka\x0b/127.0.0.1\x02\x02a\x01\0\x04\x93\xe0\0\x01\0\x01\0"
    member, _ = codec.decoder(ConsumerGroupMemberMetadataValue, 0)(value, 2, len(value))  # after the int16 version
    assert member == ConsumerGroupMemberMetadataValue(
        instance_id=None,
        rack_id=None,
        server_assignor=None,
        client_id="rdkafka",
        client_host="/127.0.0.1",
        subscribed_topic_names=["a"],
        subscribed_topic_regex="",
        rebalance_timeout_ms=300_000,
    )


def test_every_metadata_record_is_found_by_its_type() -> None:
    assert frame.METADATA_RECORDS[2] is TopicRecord
    assert frame.METADATA_RECORDS[12] is FeatureLevelRecord
    assert len(frame.METADATA_RECORDS) == 26


@pytest.mark.parametrize("broken", [b"", b"\x01", b"\x01\x02", b"\x00\x02\x00", b"\x02\x02\x00", b"\x01\x02\x09"])
def test_a_broken_metadata_frame_is_corrupt(broken: bytes) -> None:
    with pytest.raises(CorruptData):
        frame.decode_metadata(broken)


def test_bytes_behind_a_metadata_record_are_corrupt() -> None:
    with pytest.raises(CorruptData, match="bytes follow TopicRecord"):
        frame.decode_metadata(frame.encode_metadata(TOPIC, 0) + b"\0")


def test_an_unknown_record_type_decodes_to_none() -> None:
    assert frame.decode_metadata(b"\x01\x63\x00abc") is None


@given(st.binary(max_size=60))
def test_any_bytes_decode_or_are_corrupt(data: bytes) -> None:
    try:
        frame.decode_metadata(data)
    except CorruptData:
        pass
