"""Which timestamps are taken, and the broker's time in their place."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.log.config import LogConfig
from moldau.core.log.validation import timestamp_validator
from moldau.core.protocol.batch import APPEND_TIME, Record, RecordBatch, build_batch
from tests.support.log.log_batches import TIMESTAMP, make_batch
from tests.support.manual_clock import ManualClock

HOUR = 3_600_000
APPENDED = LogConfig(message_timestamp_type="LogAppendTime")
BOUNDED = LogConfig(message_timestamp_before_max_ms=HOUR, message_timestamp_after_max_ms=1000)


@pytest.mark.parametrize(
    ("config", "attributes", "base", "newest", "taken"),
    [
        (LogConfig(), 0, 0, TIMESTAMP + HOUR, True),
        (LogConfig(), 0, 0, TIMESTAMP + HOUR + 1, False),
        (LogConfig(), 0, -1, -1, True),
        (LogConfig(), APPEND_TIME, 0, TIMESTAMP, True),
        (LogConfig(), APPEND_TIME, -1, -1, False),
        (BOUNDED, 0, TIMESTAMP - HOUR, TIMESTAMP, True),
        (BOUNDED, 0, TIMESTAMP - HOUR - 1, TIMESTAMP, False),
        (BOUNDED, 0, TIMESTAMP, TIMESTAMP + 1001, False),
        (APPENDED, 0, TIMESTAMP, TIMESTAMP + 10 * HOUR, True),
        (APPENDED, APPEND_TIME, TIMESTAMP, TIMESTAMP, False),
    ],
)
def test_timestamps_are_accepted_only_within_the_configured_rules(
    config: LogConfig, attributes: int, base: int, newest: int, taken: bool
) -> None:
    found = timestamp_validator.check_timestamps(config, ManualClock(TIMESTAMP), attributes, base, newest, make_batch())
    if taken:
        assert found is None
    else:
        assert found is not None
        assert found.code == ErrorCode.INVALID_TIMESTAMP


def test_the_wrong_records_of_a_refused_batch_are_named() -> None:
    clock = ManualClock(TIMESTAMP)
    batch = make_batch([b"a", b"b", b"c"], timestamp=TIMESTAMP - HOUR - 2, step_ms=HOUR + 3)
    found = timestamp_validator.check_timestamps(
        BOUNDED, clock, 0, TIMESTAMP - HOUR - 2, TIMESTAMP + HOUR + 4, batch + b"behind"
    )
    assert found is not None
    assert [number for number, _ in found.records] == [0, 2]
    assert found.records[0][1] == (
        f"Timestamp {TIMESTAMP - HOUR - 2} of message with offset 0 is out of range. "
        f"The timestamp should be within [{TIMESTAMP - HOUR}, {TIMESTAMP + 1000}]"
    )


@pytest.mark.parametrize("values", [[b"v"] * 300, [b"v" * 300_000]], ids=["many", "large"])
def test_the_wrong_records_of_a_large_batch_are_not_named(values: list[bytes]) -> None:
    old = TIMESTAMP - 2 * HOUR
    batch = build_batch([Record(n, old, None, value) for n, value in enumerate(values)], compression="zstd")
    found = timestamp_validator.check_timestamps(BOUNDED, ManualClock(TIMESTAMP), 0, old, old, batch)
    assert found is not None
    assert (found.code, found.records) == (ErrorCode.INVALID_TIMESTAMP, ())


def test_rewrite_header_sets_the_append_time_and_a_valid_checksum() -> None:
    batch = make_batch([b"a", b"b"])
    crc, tail = timestamp_validator.rewrite_header(batch[21:], APPEND_TIME, 123)
    renewed = RecordBatch(batch[:17] + crc.to_bytes(4, "big") + bytes(tail))
    assert renewed.is_intact()
    assert renewed.is_append_time
    assert [record.timestamp for record in renewed.records()] == [123, 123]
