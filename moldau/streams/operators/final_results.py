"""Holds results until their window has closed, so that the next step never sees a retraction.

    Key                                   Value
    "h" + sender + stream time + number   a `HeldResult` in msgpack
    "i" + digest of a result              the numbers of the held results that are equal to it, in msgpack
    "n"                                   the next number
    "r" + record key                      an expiring marker: a result with this key was retracted too late; if late
                                          records revise, the timestamps of those results in msgpack

A closed window may be revised when its result has already been passed on. If late records revise, the new result is
passed on with the header `moldau.revision`, or is dropped if the next step cannot use it. Otherwise the retraction and
the revision are reported as failures to the error policy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from hashlib import blake2b
from heapq import merge
from itertools import islice
from typing import NamedTuple

import msgspec
import polars as pl

from moldau.core.base.defaults import new_default_advice
from moldau.streams.aggregation.partial.result_headers import EARLY, REVISION
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, STREAM_TIME, TIME
from moldau.streams.columnar.frames import cells
from moldau.streams.columnar.headers import pack_headers, unpack_headers
from moldau.streams.dsl.final_results import FinalResultsNode
from moldau.streams.dsl.time_rules import LATE_RECORDS
from moldau.streams.dsl.timed_steps import revisions_before
from moldau.streams.dsl.windows import Session
from moldau.streams.execution.error_handling import RETRACTED, REVISED
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import VALUE, InputProgress, OperatorContext, PartitionOperator
from moldau.streams.state.keyed_store import key_time, time_key
from moldau.streams.state.time_progress import TimeProgress
from moldau.streams.tracing.columns import without_trace

_HELD = b"h"
_INDEX = b"i"
_NEXT_NUMBER = b"n"
_RETRACTED = b"r"
_MARKS_MAX = 1000  # the retractions to remember for one key
_SCHEMA = {STREAM_TIME: pl.Int64, TIME: pl.Int64, KEY: pl.Binary, VALUE: pl.Binary, HEADERS: pl.Binary}


class ResultRevised(Exception):
    """A result has changed after a step took it as final. This class's name appears in dead letter headers."""


class HeldResult(NamedTuple):
    stream_time: int
    time: int
    key: bytes | None
    value: bytes
    headers: bytes | None


_encode = msgspec.msgpack.encode
_decode_result = msgspec.msgpack.Decoder(HeldResult).decode
_decode_numbers = msgspec.msgpack.Decoder(list[int]).decode


class FinalResults(PartitionOperator):
    """Buffers window results, cancels the retracted ones, and emits the rest when their window has closed."""

    def __init__(self, node: FinalResultsNode, context: OperatorContext) -> None:
        self._reader = node.reader
        self._passes_revisions = node.passes_revisions
        self._revises = context.clock.rules.revises
        earlier = revisions_before(context.plan.inputs[0].step)
        self._follows_sessions = earlier is not None and isinstance(earlier.window, Session)
        self._context = context
        self._store = context.store
        self._next_number = key_time(self._store.get(_NEXT_NUMBER) or time_key(0))

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        """Hold new results, and remove retracted ones. The retraction of an already emitted result fails."""
        results = map(HeldResult, *(cells(frame, name, None) for name in _SCHEMA))
        changes = list(zip(results, cells(frame, CHANGE, 1), strict=True))
        (self._add_revising if self._revises else self._add_final)(sender, changes)
        self._store.put(_NEXT_NUMBER, time_key(self._next_number))

    def _add_final(self, sender: Sender, changes: Sequence[tuple[HeldResult, int]]) -> None:
        """Apply changes, and report those that retract an emitted result as failures."""
        for result, change in changes:
            if change > 0:
                self._hold(sender, result)
            elif self._cancel(sender, result) is None:
                self._reject(result)
                self._mark_retracted(result.key, b"")

    def _add_revising(self, sender: Sender, changes: Sequence[tuple[HeldResult, int]]) -> None:
        """Apply changes, and give exactly those results a revision header that replace an emitted result.

        Such a result usually has the key and the time of the retracted one. That of a join may have another time. That
        of a session may end later and come in a later commit, but it always has a revision header of its own.
        """
        inserted = {(result.key, result.time) for result, change in changes if change > 0}
        replaced: Counter[tuple[bytes | None, int | None]] = Counter()  # None stands for any time
        withdrawn: list[HeldResult] = []
        for result, change in changes:
            if change > 0:
                place = next((at for at in ((result.key, result.time), (result.key, None)) if replaced[at]), None)
                if place is not None:
                    replaced[place] -= 1
                self._hold(sender, _marked(result, is_revision=place is not None or self._take_mark(result)))
            elif (held := self._cancel(sender, result)) is None or _is_revision(held):
                if (result.key, result.time) in inserted:
                    replaced[result.key, result.time] += 1
                    continue
                replaced[result.key, None] += not self._follows_sessions
                self._mark_retracted(result.key, _encode([*self._retracted_times(result.key), result.time]))
                withdrawn += [result] if held is None else []
        if withdrawn:
            self._context.drop(RETRACTED if self._passes_revisions else REVISED, _frame(withdrawn))

    def _cancel(self, sender: Sender, retraction: HeldResult) -> HeldResult | None:
        """Remove and return the held result that a retraction refers to. Return None if it has been emitted."""
        # A retraction's headers do not show whether it refers to an early or a final result.
        return self._remove(sender, retraction._replace(headers=EARLY)) or self._remove(
            sender, retraction._replace(headers=None)
        )

    def _mark_retracted(self, key: bytes | None, marker: bytes) -> None:
        clock = self._context.clock
        self._store.put(_RETRACTED + (key or b""), marker, clock.now_ms + clock.rules.revise_ms)

    def _retracted_times(self, key: bytes | None) -> list[int]:
        """Return the timestamps of a key's last emitted results that were retracted without a replacement."""
        marker = self._store.get(_RETRACTED + (key or b""))
        return _decode_numbers(marker)[-_MARKS_MAX:] if marker else []

    def _take_mark(self, result: HeldResult) -> bool:
        """Return whether a result replaces some that were retracted earlier, and forget those retractions."""
        if not _is_revision(result):
            return False
        times = self._retracted_times(result.key)
        kept = [time for time in times if time > result.time or (time < result.time and not self._follows_sessions)]
        if len(kept) < len(times):
            self._mark_retracted(result.key, _encode(kept))
        return len(kept) < len(times)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Emit the buffered results of closed windows, and return the time progress of the output."""
        self._context.in_pieces(partial(self._release, progress))
        self._store.expire(now_ms)
        waiting = next(self._closed(progress), None)
        return progress.combined if waiting is None else progress.combined.held_back(waiting[0])

    def _hold(self, sender: Sender, result: HeldResult) -> None:
        """Store a result until its window closes. Also add an index entry, by which a retraction finds the result."""
        index = _index_key(sender, result)
        equal = self._store.get(index)
        self._store.put(index, _encode([*(_decode_numbers(equal) if equal else ()), self._next_number]))
        self._store.put(_held_key(sender, result.stream_time) + time_key(self._next_number), _encode(result))
        self._next_number += 1

    def _remove(self, sender: Sender, result: HeldResult) -> HeldResult | None:
        """Remove and return the first held result that equals `result`, or return None if there is none."""
        index = _index_key(sender, result)
        if (equal := self._store.get(index)) is None:
            return None
        first, *others = _decode_numbers(equal)
        self._store.put_or_delete(index, _encode(others) if others else None)
        held = _held_key(sender, result.stream_time) + time_key(first)
        removed = _decode_result(self._store.get(held) or b"")
        self._store.delete(held)
        return removed

    def _closed(self, progress: InputProgress) -> Iterator[tuple[int, Sender, HeldResult]]:
        """Yield the held results whose windows have closed, in the order of their stream times."""
        return iter(merge(*(self._closed_of(sender, progress) for sender in progress.senders)))

    def _closed_of(self, sender: Sender, progress: InputProgress) -> Iterator[tuple[int, Sender, HeldResult]]:
        """Yield the held results of one sender whose windows have closed."""
        # Check this sender's time as well as the combined time of all senders. The combined time ignores idle senders,
        # whose windows may still be open.
        sent = progress.senders[sender]
        stop = _held_key(sender, min(sent.closing, progress.combined.closing))
        for _, data in self._store.range(stop[:-8], stop):
            result = _decode_result(data)
            # Keep holding an early result until the watermark passes it. An upstream merge or join may have advanced
            # `closing` by ignoring an idle input, so the result can still change.
            if without_trace(result.headers) == EARLY and result.stream_time >= sent.shown:
                return
            yield result.stream_time, sender, result

    def _release(self, progress: InputProgress, most: int) -> int:
        """Emit a batch of results of closed windows, and return the number handled. `most` limits the batch size."""
        closed = list(islice(self._closed(progress), most))
        results = []
        revisions = []
        for _, sender, result in closed:
            self._remove(sender, result)
            if self._revises and not self._passes_revisions and _is_revision(result):
                revisions.append(result)
            elif not self._revises and result.headers and self._replaces_released(result):
                self._reject(result)
            else:
                results.append(result)
        if revisions:
            self._context.drop(REVISED, _frame(revisions))
        if results:
            frame = _frame(results)
            self._context.emit(frame, self._context.values(0, frame))
        return len(closed)

    def _replaces_released(self, result: HeldResult) -> bool:
        """Return whether a result revises one that has already been emitted.

        The header `moldau.revision` is not enough to tell. When a window is revised, even a group that appears in it
        for the first time gets that header.
        """
        return _is_revision(result) and self._store.get(_RETRACTED + (result.key or b"")) is not None

    def _reject(self, result: HeldResult) -> None:
        """Report a result that changed after it was emitted as final."""
        error = ResultRevised(
            f"the result for key {result.key!r} at {result.time} has changed, but {self._reader} has already "
            "processed the old result. The window closed while the input was idle, and more records arrived later. "
            "To prevent this, set idle=None on the stream, or a longer grace, and start once with --rebuild-all. To "
            "continue without the correction, set dead_letters= or errors='skip' on the stream. "
            + new_default_advice(LATE_RECORDS)
        )
        self._context.fail(0, dict(zip(_SCHEMA, result, strict=True)), error)


def _frame(results: Sequence[HeldResult]) -> pl.DataFrame:
    return pl.DataFrame(dict(zip(_SCHEMA, zip(*results, strict=True), strict=True)), _SCHEMA)


def _is_revision(result: HeldResult) -> bool:
    return bool(result.headers) and any(name == REVISION for name, _ in unpack_headers(result.headers))


def _marked(result: HeldResult, *, is_revision: bool) -> HeldResult:
    """Return a result that has the header `moldau.revision` if it is a revision, and only then."""
    if is_revision == _is_revision(result):
        return result
    headers = [header for header in unpack_headers(result.headers) if header[0] != REVISION]
    return result._replace(headers=pack_headers([*headers, (REVISION, "1")] if is_revision else headers))


def _held_key(sender: Sender, stream_time: int) -> bytes:
    """Return the prefix of the store keys for a sender's held results at a stream time."""
    return _HELD + sender.partition.to_bytes(4) + time_key(stream_time)


def _index_key(sender: Sender, result: HeldResult) -> bytes:
    """Return the store key under which equal held results of a sender are indexed."""
    identity = _encode(
        (sender.partition, result.stream_time, result.key, result.value, without_trace(result.headers) == EARLY)
    )
    return _INDEX + blake2b(identity, digest_size=16).digest()
