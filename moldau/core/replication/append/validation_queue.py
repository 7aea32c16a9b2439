"""Keeps a partition's batches in order while their records are validated or recompressed.

A small batch is validated directly on the event loop. A larger batch is processed in the background. Later batches wait
for it in a queue of limited size. They also wait while the index entries that a batch needs are read from the disk. A
topic that needs no validation or recompression has no queue (`Partition.gate` is None).
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.files import Buffer
from moldau.core.base.options import KIB
from moldau.core.log.conditional_append.claims import BatchWithClaims
from moldau.core.log.config import LogConfig
from moldau.core.log.validation import batch_validator, record_validator
from moldau.core.log.validation.record_validator import RecordRules
from moldau.core.log.validation.validation_jobs import ValidationJob, ValidationResult
from moldau.core.protocol.batch import HEADER
from moldau.core.protocol.compression import DecompressedSizeExceeded

log = logging.getLogger("moldau.replication")

# Batches within these limits are validated on the loop, because sending them to another process would cost as much.
SMALL_BYTES = 4 * KIB
SMALL_UNPACKED = 8 * KIB
SMALL_COUNT = 32
# The limits are higher in a transaction. A batch that comes back from another process misses the sync of its request's
# other batches, and the commit then waits for one more sync.
TRANSACTIONAL_FACTOR = 4

QUEUE_FULL = Refusal(ErrorCode.REQUEST_TIMED_OUT, "Too many batches are waiting for record validation")

OutcomeCallback = Callable[[ValidationResult], None]
# A function that starts reading the index entries that a valid batch needs. It returns True if the batch must wait for
# that read. In that case, it calls its second argument in a later iteration of the event loop.
Prefetch = Callable[[bytes, Callable[[], None]], bool]


class BatchProcessor(Protocol):
    """Validates and recompresses large batches off the loop."""

    def submit(self, job: ValidationJob, done: OutcomeCallback) -> None:
        """Start `job`, and later call `done` on the loop with its result. Jobs may complete in any order."""


@dataclass(eq=False)
class ValidationQueues:
    """The state that all validation queues of a broker share. `bytes_max` limits their total size."""

    recoder: BatchProcessor
    clock: Clock
    bytes_max: int
    bytes_held: int = 0


@dataclass(slots=True, eq=False, repr=False)
class _QueuedBatch:
    """A batch that waits for its own validation, or for earlier batches."""

    size: int
    then: OutcomeCallback | None
    deadline_ms: int
    prefetch: Prefetch | None
    outcome: ValidationResult | None


class ValidationQueue:
    """Validates one partition's batches and releases them in order.

    `rules` is None if the topic no longer needs validation, but batches are still waiting.
    """

    __slots__ = ("_gates", "_queue", "_releasing", "_report_directory", "config", "rules")

    def __init__(self, gates: ValidationQueues, place: str, config: LogConfig, rules: RecordRules | None) -> None:
        self._gates = gates
        self._report_directory = place
        self._queue: deque[_QueuedBatch] = deque()
        self._releasing = False
        self.config = config
        self.rules = rules

    @property
    def waiting(self) -> bool:
        return bool(self._queue)

    def peek(self, batch: Buffer) -> BatchWithClaims | None:
        """Validate a small batch at once, if the topic's only rule is `moldau.append.condition=key-version`.

        Return None if the caller must use `take` instead.
        """
        if self._queue or self.rules is not record_validator.VERSIONS_ONLY or len(batch) > SMALL_BYTES:
            return None
        return record_validator.validate_small_batch(bytes(batch), SMALL_COUNT)

    def take(
        self,
        batch: Buffer,
        then: OutcomeCallback,
        deadline_ms: int,
        *,
        transactional: bool = False,
        prefetch: Prefetch | None = None,
    ) -> ValidationResult | None:
        """Validate a produced batch. Return the batch to append, a Refusal, or None if it was queued.

        For a queued batch, `then` is later called once with the batch or a Refusal. `transactional` means that the
        request has a transactional id.
        """
        config = self.config
        gates = self._gates
        size = batch_validator.validate_batch(
            batch, config.max_message_bytes, config.segment_size, internal=False, transactional=transactional
        )
        if isinstance(size, Refusal):
            return size
        rules = self.rules
        free = not self._queue
        if free and rules is None:
            return bytes(batch[:size])
        factor = TRANSACTIONAL_FACTOR if transactional else 1
        outcome = self._validate_inline(batch, size, factor) if free or prefetch is not None else None
        if free and outcome is not None and (prefetch is None or isinstance(outcome, Refusal)):
            return outcome
        held = _QueuedBatch(size, then, deadline_ms, prefetch, outcome)
        if free and outcome is not None and not self._starts_prefetch(held):
            return outcome
        if gates.bytes_held + size > gates.bytes_max:
            return QUEUE_FULL
        gates.bytes_held += size
        self._queue.append(held)
        if outcome is not None:
            return None
        whole = bytes(batch[:size])
        if rules is None:
            held.outcome = whole
        else:
            job = ValidationJob(rules, whole, gates.clock.wall_ms(), self._report_directory)
            gates.recoder.submit(job, lambda outcome: self._on_outcome(held, outcome))
        return None

    def _validate_inline(self, batch: Buffer, size: int, factor: int) -> ValidationResult | None:
        """Validate a small batch on the loop and return the result. Return None if it must be validated elsewhere."""
        rules = self.rules
        if rules is None or not _is_small(rules, batch, size, factor):
            return None
        now_ms = self._gates.clock.wall_ms()
        try:
            return record_validator.validate_records(
                rules, batch[:size], now_ms, self._report_directory, factor * SMALL_UNPACKED
            )
        except DecompressedSizeExceeded:
            return None  # the batch is too large once decompressed

    def _starts_prefetch(self, held: _QueuedBatch) -> bool:
        """Start reading the index entries that the next batch needs, and return whether it must wait for them.

        While the batch waits, its `outcome` is None.
        """
        prefetch, held.prefetch, batch = held.prefetch, None, held.outcome
        if prefetch is None or held.then is None or not isinstance(batch, bytes):
            return False
        if not prefetch(batch, partial(self._on_outcome, held, batch)):
            return False
        held.outcome = None
        return True

    def expire(self, now_ms: int) -> None:
        """Fail the batches whose timeout has passed; they are not appended."""
        for held in self._queue:
            if held.deadline_ms <= now_ms:
                self._answer(held, Refusal(ErrorCode.REQUEST_TIMED_OUT))

    def close(self, code: ErrorCode) -> None:
        """Fail all queued batches with `code`."""
        while self._queue:
            held = self._queue.popleft()
            self._gates.bytes_held -= held.size
            self._answer(held, Refusal(code))

    def _on_outcome(self, held: _QueuedBatch, outcome: ValidationResult) -> None:
        """Store the validation result of a batch, and release the finished batches at the head of the queue."""
        held.outcome = outcome
        if self._releasing:
            return
        queue = self._queue
        self._releasing = True
        while queue and (ready := queue[0].outcome) is not None and not self._starts_prefetch(queue[0]):
            first = queue.popleft()
            self._gates.bytes_held -= first.size
            self._answer(first, ready)
        self._releasing = False

    def _answer(self, held: _QueuedBatch, outcome: ValidationResult) -> None:
        """Pass the result to the batch's callback, at most once. An exception in the callback is logged."""
        then = held.then
        held.then = None
        if then is None:
            return  # the batch has already timed out
        try:
            then(outcome)
        except Exception:
            log.exception("appending a queued batch to %s failed", self._report_directory)


def _is_small(rules: RecordRules, batch: Buffer, size: int, factor: int) -> bool:
    """Return whether a batch is cheap enough to validate on the loop. `factor` multiplies the limits."""
    return (
        size <= factor * SMALL_BYTES and rules.level is None and HEADER.unpack_from(batch)[12] <= factor * SMALL_COUNT
    )
