"""The messages between the broker and the process that validates and recompresses batches.

    job     head size (uint32) | batch size (uint32) | head: JSON | the batch
    result  head size (uint32) | batch size (uint32) | head: JSON, `null` if accepted | the batch to store

For a topic with conditional append, the result's head holds the stream versions that the records claim. Results arrive
in the order of the jobs.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Callable
from io import BytesIO
from typing import Any, NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.log.conditional_append.claims import BatchWithClaims, VersionClaim
from moldau.core.log.validation import record_validator
from moldau.core.log.validation.record_validator import RecordRules
from moldau.core.protocol.compression import DecompressedSizeExceeded

SIZES = struct.Struct(">II")


class ValidationJob(NamedTuple):
    rules: RecordRules
    batch: bytes
    now_ms: int
    place: str


ValidationResult = bytes | Refusal


def run_job(job: ValidationJob) -> ValidationResult:
    try:
        return record_validator.validate_records(job.rules, job.batch, job.now_ms, job.place)
    except DecompressedSizeExceeded as error:
        return Refusal(ErrorCode.MESSAGE_TOO_LARGE, str(error))


def encode_job(job: ValidationJob) -> bytes:
    return _framed([list(job.rules), job.now_ms, job.place], job.batch)


def encode_result(outcome: ValidationResult) -> bytes:
    if isinstance(outcome, Refusal):
        return _framed([int(outcome.code), outcome.message, outcome.records], b"")
    if isinstance(outcome, BatchWithClaims):  # JSON cannot hold bytes, so map each byte to a Latin-1 character
        claims = [
            (key.decode("latin-1"), version, id.decode("latin-1"), [(k.decode("latin-1"), v) for k, v in checks])
            for key, version, id, checks in outcome.claims
        ]
        return _framed({"claims": claims}, outcome)
    return _framed(None, outcome)


def read_job(read: Callable[[int], bytes]) -> ValidationJob | None:
    """Read the next job, or return None at the end of the input. Raise CorruptData if the frame is malformed.

    `read(n)` must return n bytes, and fewer only at the end.
    """
    sizes = read(SIZES.size)
    if not sizes:
        return None
    head, batch = _unframed(sizes, read)
    rules, now_ms, place = head
    return ValidationJob(RecordRules(*rules), batch, now_ms, place)


class ValidationResultReader:
    """Splits a byte stream into results. Raises CorruptData for malformed input."""

    def __init__(self) -> None:
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[ValidationResult]:
        """Add received bytes, and return the results that are now complete."""
        rest = self._rest
        rest += data
        outcomes: list[ValidationResult] = []
        start = 0
        while len(rest) - start >= SIZES.size:
            end = start + SIZES.size + sum(SIZES.unpack_from(rest, start))
            if len(rest) < end:
                break
            outcomes.append(_decode_result(bytes(rest[start:end])))
            start = end
        del rest[:start]
        return outcomes


def _decode_result(frame: bytes) -> ValidationResult:
    """Decode one frame into the batch to store or a Refusal. Raise CorruptData if it is malformed."""
    read = BytesIO(frame).read
    head, batch = _unframed(read(SIZES.size), read)
    if head is None:
        return batch
    try:
        if isinstance(head, dict):
            claims = []
            for key, version, id, checks in head["claims"]:
                expected = tuple((k.encode("latin-1"), v) for k, v in checks)
                claims.append(VersionClaim(key.encode("latin-1"), version, id.encode("latin-1"), expected))
            return BatchWithClaims.of(batch, claims)
        code, message, records = head
        return Refusal(ErrorCode(code), message, tuple((number, text) for number, text in records))
    except (TypeError, ValueError, KeyError, AttributeError) as error:
        raise CorruptData(f"malformed validation result: {head}") from error


def _framed(head: object, batch: bytes) -> bytes:
    """Encode a frame: the two sizes, the JSON `head`, and the batch."""
    text = json.dumps(head).encode()
    return SIZES.pack(len(text), len(batch)) + text + batch


def _unframed(sizes: bytes, read: Callable[[int], bytes]) -> tuple[Any, bytes]:
    """Read the JSON head and the batch of a frame that begins with `sizes`. Raise CorruptData if malformed."""
    try:
        head_size, batch_size = SIZES.unpack(sizes)
        text = read(head_size)
        batch = read(batch_size)
        if len(text) + len(batch) < head_size + batch_size:
            raise CorruptData("a frame ends early")
        return json.loads(text), batch
    except (struct.error, ValueError) as error:
        raise CorruptData(f"malformed frame: {error}") from error
