"""Rules about records: what is refused and in which words, and what a batch becomes."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.config import LogConfig
from moldau.core.log.validation import record_validator
from moldau.core.log.validation.record_validator import RecordRules, record_rules_for
from moldau.core.protocol.batch import APPEND_TIME, ProducerSequence, Record, RecordBatch, build_batch, checksum
from moldau.core.protocol.compression import DecompressedSizeExceeded
from tests.support.scale import examples

NOW = 1_700_000_000_000
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
KEYED = RecordRules(keyed=True)
STAMPED = RecordRules(append_time=True)
PACKED = RecordRules("gzip")


def record(offset: int = 0, key: bytes | None = b"k", timestamp: int = NOW, value: bytes | None = b"v") -> Record:
    return Record(offset, timestamp, key, value, [("h", b"1"), ("n", None)])


def with_crc(batch: bytes | bytearray) -> bytes:
    return bytes(batch[:17]) + struct.pack(">I", checksum(bytes(batch[21:]))) + bytes(batch[21:])


def changed(batch: bytes, layout: str, position: int, value: int) -> bytes:
    return with_crc(batch[:position] + struct.pack(layout, value) + batch[position + struct.calcsize(layout) :])


def stored(outcome: bytes | Refusal) -> RecordBatch:
    assert isinstance(outcome, bytes), outcome
    batch = RecordBatch(outcome)
    assert batch.is_intact()
    assert batch.size == len(outcome)
    return batch


def refused(outcome: bytes | Refusal) -> Refusal:
    assert isinstance(outcome, Refusal)
    return outcome


# -- which topics have rules


@pytest.mark.parametrize(
    ("config", "rules"),
    [
        (LogConfig(), None),
        (LogConfig(message_timestamp_type="LogAppendTime", message_timestamp_before_max_ms=5), None),
        (LogConfig(message_timestamp_before_max_ms=5), RecordRules(before_ms=5, after_ms=3_600_000)),
        (
            LogConfig(compression_type="uncompressed", message_timestamp_type="LogAppendTime"),
            STAMPED._replace(codec="none"),
        ),
        (
            LogConfig(cleanup_policy=("delete", "compact"), message_timestamp_type="LogAppendTime"),
            STAMPED._replace(keyed=True),
        ),
    ],
)
def test_only_topics_that_ask_for_it_have_rules(config: LogConfig, rules: RecordRules | None) -> None:
    assert record_rules_for(config) == rules


@pytest.mark.parametrize(
    ("settings", "codec", "level"),
    [
        ({"compression_type": "gzip"}, "gzip", None),
        ({"compression_type": "gzip", "compression_gzip_level": 9}, "gzip", 9),
        ({"compression_type": "lz4"}, "lz4", None),
        ({"compression_type": "lz4", "compression_lz4_level": 12}, "lz4", 12),
        ({"compression_type": "zstd"}, "zstd", None),
        ({"compression_type": "zstd", "compression_zstd_level": -7}, "zstd", -7),
        ({"compression_type": "snappy", "compression_zstd_level": -7}, "snappy", None),
    ],
)
def test_the_codec_and_level_come_from_the_topic_config(
    settings: dict[str, object], codec: str, level: int | None
) -> None:
    rules = record_rules_for(LogConfig(**settings))  # type: ignore[arg-type]
    assert rules is not None
    assert (rules.codec, rules.level) == (codec, level)


# -- what a batch becomes


@pytest.mark.parametrize("came", CODECS)
@pytest.mark.parametrize("codec", CODECS)
def test_a_batch_is_packed_by_the_topics_codec(came: str, codec: str) -> None:
    records = [record(n, timestamp=NOW - n) for n in range(5)]
    batch = build_batch(records, compression=came, producer=ProducerSequence(7, 1, 3), leader_epoch=-1)
    packed = stored(
        record_validator.validate_records(RecordRules(codec, 1 if codec == "zstd" else None), batch, NOW, "t-0")
    )
    assert list(packed.records()) == records
    assert packed.codec == CODECS.index(codec)
    assert (packed.producer_id, packed.producer_epoch, packed.base_sequence) == (7, 1, 3)
    assert (packed.base_timestamp, packed.max_timestamp, packed.count, packed.epoch) == (NOW, NOW, 5, -1)
    if came == codec:
        assert packed.data() == batch


def test_a_wrong_max_timestamp_in_the_header_is_corrected() -> None:
    batch = build_batch([record(0), record(1, timestamp=NOW + 9), record(2)], compression="lz4")
    for rules in (KEYED, PACKED):
        packed = stored(record_validator.validate_records(rules, changed(batch, ">q", 35, NOW - 5), NOW, "t-0"))
        assert packed.max_timestamp == NOW + 9
        assert len(list(packed.records())) == 3


def test_a_time_for_the_whole_batch_stays() -> None:
    batch = changed(build_batch([record()]), ">h", 21, APPEND_TIME)
    packed = stored(record_validator.validate_records(PACKED, changed(batch, ">q", 35, NOW + 3), NOW, "t-0"))
    assert [each.timestamp for each in packed.records()] == [NOW + 3]


def test_offsets_that_do_not_follow_each_other_are_numbered_anew_when_packing_anew() -> None:
    batch = changed(build_batch([record(0), record(200)]), ">i", 23, 1)
    assert record_validator.validate_records(KEYED, batch, NOW, "t-0") == batch
    packed = stored(record_validator.validate_records(PACKED, batch, NOW, "t-0"))
    assert list(packed.records()) == [record(0), record(1)]


# -- what is refused


@pytest.mark.parametrize("codec", CODECS)
def test_records_without_a_key_are_named(codec: str) -> None:
    batch = build_batch([record(n, None if n in (0, 2, 3, 4) else b"") for n in range(6)], compression=codec)
    found = refused(record_validator.validate_records(KEYED, batch, NOW, "t-0"))
    why = "Compacted topic cannot accept message without key in topic partition t-0"
    assert found.code == ErrorCode.INVALID_RECORD
    assert found.records == ((0, why), (2, why), (3, why), (4, why))
    shown = ", ".join(f"RecordError(batchIndex={n}, message='{why}')" for n in (0, 2, 3))
    assert found.message == (
        "One or more records have been rejected due to 4 record errors in total, "
        f"and only showing the first three errors at most: [{shown}]"
    )


def test_records_out_of_time_are_named_and_decide_the_code() -> None:
    times = [NOW - 11, NOW - 10, -1, NOW + 20, NOW + 21]
    records = [record(n, timestamp=timestamp) for n, timestamp in enumerate(times)]
    rules = RecordRules(keyed=True, before_ms=10, after_ms=20)
    found = refused(record_validator.validate_records(rules, build_batch([*records, record(5, None)]), NOW, "t-0"))
    assert found.code == ErrorCode.INVALID_TIMESTAMP
    assert [number for number, _ in found.records] == [0, 4, 5]
    assert found.message == "One or more records have been rejected due to invalid timestamp"


@pytest.mark.parametrize(
    ("codec", "kind", "least"), [("none", "DefaultRecord", 0), ("zstd", "PartialDefaultRecord", -1)]
)
def test_a_producer_does_not_set_the_type_of_timestamps(codec: str, kind: str, least: int) -> None:
    batch = build_batch([record(0), record(1, None, value=None)], compression=codec)
    stamped = changed(changed(batch, ">h", 21, APPEND_TIME | CODECS.index(codec)), ">q", 35, NOW + 7)
    found = refused(record_validator.validate_records(STAMPED, stamped, NOW, "t-0"))
    assert found.code == ErrorCode.INVALID_TIMESTAMP
    assert found.records == (
        (
            0,
            f"Invalid timestamp type in message {kind}(offset=0, timestamp={NOW + 7}, key=1 bytes, value=1 bytes). "
            "Producer should not set timestamp type to LogAppendTime.",
        ),
        (
            1,
            f"Invalid timestamp type in message {kind}(offset=1, timestamp={NOW + 7}, key={least} bytes, "
            f"value={least} bytes). Producer should not set timestamp type to LogAppendTime.",
        ),
    )
    assert isinstance(record_validator.validate_records(RecordRules(), stamped, NOW, "t-0"), bytes)
    timeless = changed(stamped, ">q", 35, -1)
    assert (
        refused(record_validator.validate_records(RecordRules(), timeless, NOW, "t-0")).code
        == ErrorCode.INVALID_TIMESTAMP
    )


def test_a_rejection_lists_at_most_1000_records() -> None:
    batch = build_batch([record(n, None) for n in range(1200)])
    assert len(refused(record_validator.validate_records(KEYED, batch, NOW, "t-0")).records) == 1000


GOOD = build_batch([record(0), record(1)])


@pytest.mark.parametrize(
    "batch",
    [
        with_crc(GOOD[:-1] + b"\6"),
        changed(changed(GOOD, ">i", 57, 3), ">i", 23, 2),
        changed(changed(GOOD, ">i", 57, 1), ">i", 23, 0),
        changed(GOOD, ">i", 57, 1 << 30),
        with_crc(GOOD[:61] + b"\x01" + GOOD[62:]),
        with_crc(GOOD[:61] + b"\x80" * 6 + GOOD[67:]),
    ],
    ids=["tail", "count 3", "count 1", "count 2^30", "length -1", "varint"],
)
@pytest.mark.parametrize("rules", [KEYED, PACKED])
def test_malformed_records_get_invalid_record(batch: bytes, rules: RecordRules) -> None:
    assert record_validator.validate_records(rules, batch, NOW, "t-0") == Refusal(ErrorCode.INVALID_RECORD)


def test_undecodable_data_and_compression_bombs_are_rejected() -> None:
    lies = changed(GOOD, ">h", 21, 4)
    assert record_validator.validate_records(KEYED, lies, NOW, "t-0") == Refusal(ErrorCode.UNKNOWN_SERVER_ERROR)
    bomb = build_batch([record(value=bytes(1 << 20))], compression="zstd")
    with pytest.raises(DecompressedSizeExceeded):
        record_validator.validate_records(KEYED, bomb, NOW, "t-0", 1 << 10)


@pytest.mark.slow
@settings(max_examples=examples(60), deadline=None)
@given(st.data())
def test_a_mutated_batch_is_accepted_whole_or_rejected(data: st.DataObject) -> None:
    batch = bytearray(build_batch([record(n, value=b"v" * n) for n in range(4)]))
    for _ in range(data.draw(st.integers(1, 3))):
        batch[data.draw(st.integers(61, len(batch) - 1))] = data.draw(st.integers(0, 255))
    outcome = record_validator.validate_records(RecordRules("gzip", keyed=True), with_crc(batch), NOW, "t-0")
    if isinstance(outcome, bytes):
        assert [each.offset for each in stored(outcome).records()] == [0, 1, 2, 3]


def plain_records(count: int) -> list[Record]:
    return [Record(n, NOW, b"k" * (n % 3), [None, b"", b"vv"][n % 4 % 3], []) for n in range(count)]


@pytest.mark.parametrize(
    ("odd", "code"),
    [
        (Record(8_500, NOW, None, b"v", []), ErrorCode.INVALID_RECORD),
        (Record(8_500, NOW + 9, b"k", b"v", []), ErrorCode.INVALID_TIMESTAMP),
    ],
)
def test_an_invalid_record_among_many_plain_ones_is_named(odd: Record, code: ErrorCode) -> None:
    records = plain_records(9_000)
    records[odd.offset] = odd
    rules = RecordRules(keyed=True, after_ms=5)
    refusal = refused(record_validator.validate_records(rules, build_batch(records), NOW, "t-0"))
    assert refusal.code == code
    assert [number for number, _ in refusal.records] == [odd.offset]


@pytest.mark.parametrize("rules", [KEYED, RecordRules(keyed=True, after_ms=0), RecordRules(before_ms=0)])
def test_skipping_plain_records_gives_the_result_of_the_full_check(
    rules: RecordRules, monkeypatch: pytest.MonkeyPatch
) -> None:
    good = build_batch(plain_records(8))
    batches = [
        changed(good, "B", position, byte)
        for position in range(60, len(good))
        for byte in {0, 1, 2, 3, 127, 128, 255, good[position] + 1, good[position] + 2}
    ]
    outcomes = [record_validator.validate_records(rules, batch, NOW, "t-0") for batch in batches]
    monkeypatch.setattr(record_validator, "_PLAIN_RECORDS_MIN", 1000)
    assert outcomes == [record_validator.validate_records(rules, batch, NOW, "t-0") for batch in batches]
