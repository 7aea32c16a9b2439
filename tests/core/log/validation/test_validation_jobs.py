"""Jobs and outcomes over a pipe: both sides read what the other wrote, whole or in pieces."""

from __future__ import annotations

import io

import pytest

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.log.conditional_append.claims import BatchWithClaims, VersionClaim, claims_of
from moldau.core.log.validation.record_validator import RecordRules
from moldau.core.log.validation.validation_jobs import (
    ValidationJob,
    ValidationResult,
    ValidationResultReader,
    encode_job,
    encode_result,
    read_job,
    run_job,
)
from moldau.core.protocol.batch import Record, RecordBatch, build_batch

BATCH = build_batch([Record(0, 5, b"k", b"v")])
JOBS = [
    ValidationJob(RecordRules("zstd", level=-7, keyed=True, before_ms=1, after_ms=2), BATCH, 99, "t-0"),
    ValidationJob(RecordRules(), b"", 0, "ä-1"),
]
OUTCOMES: list[ValidationResult] = [
    b"batch",
    Refusal(ErrorCode.INVALID_RECORD, None, ((3, "why"), (4, "ä"))),
    b"",
    Refusal(ErrorCode(-1), "x"),
]


def test_claims_round_trip_with_their_batch() -> None:
    claims = [VersionClaim(b"\xff\x00", 3, b"id", ((b"\xfe:", 2),)), VersionClaim(b"", 1, b"")]
    (outcome,) = ValidationResultReader().feed(encode_result(BatchWithClaims.of(BATCH, claims)))
    assert (outcome, claims_of(outcome)) == (BATCH, claims)  # type: ignore[arg-type]


def test_jobs_are_read_as_they_were_written() -> None:
    pipe = io.BytesIO(b"".join([encode_job(job) for job in JOBS]))
    assert [read_job(pipe.read), read_job(pipe.read), read_job(pipe.read)] == [*JOBS, None]


@pytest.mark.parametrize("cut", [3, 20, -1])
def test_a_truncated_job_raises_corrupt_data(cut: int) -> None:
    with pytest.raises(CorruptData):
        read_job(io.BytesIO(encode_job(JOBS[0])[:cut]).read)


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_outcomes_are_cut_from_bytes_as_they_come(step: int) -> None:
    data = b"".join([encode_result(outcome) for outcome in OUTCOMES])
    reader = ValidationResultReader()
    found = list[object]()
    for start in range(0, len(data), step):
        found += reader.feed(data[start : start + step])
    assert found == OUTCOMES


@pytest.mark.parametrize("head", [b"[]", b"[5, null]", b'["x", null, []]', b"7", b"{", b"[9999, null, []]"])
def test_a_malformed_outcome_raises_corrupt_data(head: bytes) -> None:
    frame = len(head).to_bytes(4, "big") + bytes(4) + head
    with pytest.raises(CorruptData):
        ValidationResultReader().feed(frame)


def test_a_job_recompresses_its_batch() -> None:
    taken = run_job(JOBS[0]._replace(now_ms=6))
    assert isinstance(taken, bytes)
    assert RecordBatch(taken).codec == 4


@pytest.mark.slow
def test_a_compression_bomb_is_rejected_as_too_large() -> None:
    bomb = build_batch([Record(0, 5, b"k", bytes(65 << 20))], compression="zstd")
    refused = run_job(ValidationJob(RecordRules(keyed=True), bomb, 6, "t-0"))
    assert isinstance(refused, Refusal)
    assert refused.code == ErrorCode.MESSAGE_TOO_LARGE
