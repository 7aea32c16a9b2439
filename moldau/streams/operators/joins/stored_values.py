"""Encodes the values of a join's two sides, and builds and emits the joined results."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from operator import itemgetter
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, STREAM_TIME, TIME, ChangeKind
from moldau.streams.columnar.encoded_rows import EncodedRows, joined_values
from moldau.streams.columnar.frames import frame_of, set_columns
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.operators.joins.changing_rows import Joined
from moldau.streams.operators.operator import GROUP_KEY, VALUE, OperatorContext

BATCH_ROWS = 1 << 14
_TIMED_COLUMNS = {TIME: pl.Int64, STREAM_TIME: pl.Int64, HEADERS: pl.Binary}

Rows = Sequence[bytes | None]


def digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=16).digest()


def signs(frame: pl.DataFrame) -> list[int]:
    """Return 1 for each new row, and -1 for each retraction."""
    return np.sign(frame[CHANGE].to_numpy()).tolist() if CHANGE in frame.columns else [1] * frame.height


def latest_values(frame: pl.DataFrame) -> dict[bytes, bytes | None]:
    """Return the last value of each key in an operator's input. It is None after a retraction."""
    rows = zip(frame[GROUP_KEY].to_list(), frame[VALUE].to_list(), signs(frame), strict=True)
    return {key: value if sign > 0 else None for key, value, sign in rows}


def change_frame(keys: Rows, kinds: npt.ArrayLike, time: int) -> pl.DataFrame:
    """Return the frame for emitting records with these keys and `ChangeKind`s, all with the same timestamp."""
    changes = pl.Series(CHANGE, np.asarray(kinds, np.int8))
    return frame_of([pl.Series(KEY, keys, pl.Binary), pl.Series(TIME, np.full(len(keys), time)), changes])


class Result(NamedTuple):
    left: bytes | None
    right: bytes | None
    key: bytes | None
    time: int
    stream_time: int
    headers: bytes | None = None


class JoinOutput:
    """Emits the results of a join, given the encoded rows of both sides. A missing side is None."""

    def __init__(
        self, context: OperatorContext, sides: tuple[ValueType, ValueType], combine: Callable[[Any, Any], Any]
    ) -> None:
        self.sides = [EncodedRows(context.plan.what.name, side) for side in sides]
        self._context = context
        self._types = sides
        self._combine = combine

    def combined(self, lefts: Rows, rights: Rows) -> list[Any]:
        """Return the joined values. Two dicts give a TypeError if they have different values for the same field."""
        values = []
        for left, right in zip(self.sides[LEFT].decode(lefts), self.sides[RIGHT].decode(rights), strict=True):
            try:
                values.append(self._combine(left, right))
            except TypeError as error:
                values.append(error)
        return values

    def emit(self, frame: pl.DataFrame, lefts: Rows, rights: Rows) -> None:
        """Emit one result for each record of `frame`, and report the new results that cannot be built."""
        result, left = self._context.plan.step.value, self.sides[LEFT].lazy(lefts)
        if result is self._types[LEFT]:  # a semi or anti join
            self._context.emit(frame, left)
        elif result.is_struct:
            self._context.emit(
                frame, joined_values(left, self.sides[RIGHT].lazy(rights), self._types, result, self._combine)
            )
        else:
            values, kinds, kept = self.combined(lefts, rights), frame[CHANGE].to_list(), []
            for at, value in enumerate(values):
                if not isinstance(value, TypeError):
                    kept.append(at)
                elif kinds[at] > 0:
                    self._context.fail(LEFT, {GROUP_KEY: frame[KEY][at], VALUE: lefts[at]}, value)
                    if at and kinds[at - 1] == ChangeKind.UPDATE_BEFORE:
                        kinds[at - 1] = int(ChangeKind.DELETE)
            self._context.emit(
                set_columns(frame, [pl.Series(CHANGE, kinds, pl.Int8)])[kept], [values[at] for at in kept]
            )


class Results:
    """Collects changes, so that a result and its retraction cancel each other. Retractions are emitted first."""

    def __init__(self, context: OperatorContext, combine: Callable[[Any, Any], Any]) -> None:
        left, right = (context.plan.inputs[side].step.value for side in (LEFT, RIGHT))
        self.now_ms = 0  # the timestamp of the results that `extend` adds
        self._serdes = ValueSerde(left), ValueSerde(right)
        self.output = JoinOutput(context, (left, right), combine)
        self._counts: dict[tuple[Any, ...], int] = defaultdict(int)  # by `Result`, or by its first three fields

    def encoded(self, side: int, values: Sequence[Any]) -> list[bytes]:
        """Encode values in a canonical form, so that a retraction has the same bytes as its row."""
        return self._serdes[side].encode_column(values).to_list()

    def add(self, result: Result, count: int) -> None:
        """Buffer `count` copies of a result. A negative count retracts it."""
        self._counts[result] += count
        if len(self._counts) >= BATCH_ROWS:
            self.flush()

    def extend(self, side: int, results: Iterable[Joined]) -> None:
        """Buffer the results that changes of `side` have caused."""
        counts, get = self._counts, self._counts.get
        for key, own, other, count in results:
            result = (other, own, key) if side else (own, other, key)
            counts[result] = get(result, 0) + count
            if len(counts) >= BATCH_ROWS:
                self.flush()

    def flush(self) -> None:
        """Emit the net changes of a join's results in batches, retractions first."""
        results, counts = list(self._counts), np.fromiter(self._counts.values(), np.int64)
        self._counts.clear()
        if not results:
            return
        order = np.argsort(counts > 0, kind="stable")
        ends = np.cumsum(np.abs(counts[order]))
        for start in range(0, ends[-1], BATCH_ROWS):
            places = order[np.searchsorted(ends, np.arange(start, min(start + BATCH_ROWS, ends[-1])), "right")]
            batch = list(map(results.__getitem__, places.tolist()))
            lefts, rights, keys, *rest = (list(map(itemgetter(at), batch)) for at in range(len(batch[0])))
            frame = change_frame(keys, np.where(counts[places] > 0, ChangeKind.INSERT, ChangeKind.RETRACT), self.now_ms)
            columns = map(pl.Series, _TIMED_COLUMNS, rest, _TIMED_COLUMNS.values())
            self.output.emit(
                set_columns(frame, (cells for cells in columns if cells.null_count() < len(cells))), lefts, rights
            )
