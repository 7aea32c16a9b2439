"""Records of internal topics in words."""

from __future__ import annotations

from moldau.core.coordinators.group.records import OffsetAndMetadata, OffsetKey, offset_key, offset_value
from moldau.core.coordinators.transaction.records import record
from moldau.core.coordinators.transaction.state_machine import TransactionMetadata
from moldau.core.metadata import record_serde
from moldau.core.offline.record_decoders import decoder_for
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.core.protocol.stored.metadata import TopicRecord


def decoded(path: str, key: bytes | None, value: bytes | None, *, control: bool = False) -> tuple[object, object]:
    batch = RecordBatch(build_batch([Record(offset=0, timestamp=1, key=key, value=value, headers=())], control=control))
    (record,) = batch.records()
    return decoder_for(path)(batch, record)


def test_plain_records_are_shown_as_text_or_base64() -> None:
    assert decoded("/d/orders-0/0.log", b"k", b"\xff") == ("k", "base64:/w==")
    assert decoded("/d/orders-0/0.log", None, None) == (None, None)


def test_metadata_records_are_decoded_by_their_directory() -> None:
    value = record_serde.encode(TopicRecord(name="orders", topic_id=b"\1" * 16))
    for path in ("/d/__cluster_metadata-0/0.log", "/d/x/0-0.checkpoint"):
        key, shown = decoded(path, None, value)
        assert key == "TopicRecord"
        assert shown == {"name": "orders", "topic_id": "AQEBAQEBAQEBAQEBAQEBAQ"}
    assert decoded("/d/__cluster_metadata-0/0.log", None, b"?") == (None, "?")
    assert decoded("/d/__cluster_metadata-0/0.log", b"k", b"v", control=True) == ("k", "v")


def test_group_offset_records_are_decoded() -> None:
    path = "/d/__consumer_offsets-3/0.log"
    key = offset_key(OffsetKey("g", "t", 1))
    offset = OffsetAndMetadata(offset=7, leader_epoch=-1, metadata="", committed_ms=5, expires_ms=-1)
    shown_key, shown = decoded(path, key, offset_value(offset))
    assert shown_key == {"group_id": "g", "topic": "t", "partition": 1}
    assert isinstance(shown, dict)
    assert shown["offset"] == 7
    assert decoded(path, key, None) == (shown_key, None)
    assert decoded(path, b"?", b"v") == ("?", "v")


def test_transaction_state_records_are_decoded() -> None:
    path = "/d/__transaction_state-3/0.log"
    key, value = record("pay", TransactionMetadata(producer_id=7, epoch=1, partitions=frozenset({("t", 0)})))
    name, shown = decoded(path, key, value)
    assert name == "pay"
    assert isinstance(shown, dict)
    assert (shown["producer_id"], shown["state"]) == (7, "Empty")
    assert decoded(path, key, None) == ("pay", None)
    assert decoded(path, b"?", b"v") == ("?", "v")
