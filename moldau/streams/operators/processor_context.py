"""The `Context` of a processor's functions. One object serves all calls, and collects what they emit."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import InitVar, dataclass, field
from datetime import date, datetime
from decimal import Decimal
from heapq import heappush
from typing import Any

import msgspec
import numpy as np
import polars as pl

from moldau.serialization.structs.shapes import epoch_milliseconds
from moldau.streams.aggregation.partial.result_headers import REVISION
from moldau.streams.columnar.batch import HEADERS, KEY, STREAM_TIME, TIME
from moldau.streams.columnar.frames import drop_columns, frame_of, set_columns, take_rows
from moldau.streams.columnar.headers import Header, pack_headers, unpack_headers
from moldau.streams.columnar.serde import Broken, ValueSerde, key_of
from moldau.streams.dsl.processors import NewHeaders, ProcessNode
from moldau.streams.dsl.values.schema import FieldType, ValueType
from moldau.streams.execution.operator import VALUE
from moldau.streams.state.processor_state import KeyState
from moldau.streams.tracing.columns import with_inherited_traces

_LAST_MS = 1 << 61


@dataclass(slots=True, eq=False, repr=False)
class CallContext:
    """The context that a processor's functions receive.

    Before each call, the operator sets `state`, `time`, `group`, `entry`, `row` and `stream_time`.
    """

    _node: ProcessNode
    value: InitVar[ValueType]
    state: Any = None
    time: int = 0
    now: int = 0
    is_late: bool = False
    timer: str | None = None
    group: bytes = b""
    entry: KeyState[Any] = field(default_factory=KeyState)
    row: int | None = None  # the current record's index in `frame`, or None for a timer
    stream_time: int = 0
    frame: pl.DataFrame = field(default_factory=pl.DataFrame)
    due: list[tuple[int, bytes]] = field(default_factory=list)  # a heap of (next timer time, key)
    outputs: list[tuple[Any, int | None, bytes | None, int, int, bytes | None]] = field(default_factory=list)
    _decode_key: Callable[[bytes], Any] = field(init=False)
    _serde: ValueSerde = field(init=False)
    _type: Any = field(init=False)
    _copy: Callable[[Any], Any] = field(init=False)

    def __post_init__(self, value: ValueType) -> None:
        """Prepare to decode keys for a user's processor, and to copy the values that it emits."""
        self._decode_key = key_decoder(self._node.kinds)
        self._serde = ValueSerde(value)
        # Values of this type need only a shallow copy when they are emitted.
        self._type = value.type if self._node.emits and not value.is_nested else None
        self._copy = value.type.__copy__ if value.is_struct else copy.copy

    @property
    def key(self) -> Any:
        return self._decode_key(self.group)

    @property
    def record_key(self) -> bytes | None:
        return None if self.row is None else self.frame[KEY][self.row]

    @property
    def headers(self) -> list[Header]:
        return unpack_headers(None if self.row is None or HEADERS not in self.frame else self.frame[HEADERS][self.row])

    @property
    def is_revision(self) -> bool:
        return any(name == REVISION for name, _ in self.headers)

    def set_timer(self, time: int | datetime, name: str = "", *, wall_clock: bool = False) -> None:
        """Set or replace the current key's timer called `name`, in event time or by the wall clock."""
        if type(time) is not int or not 0 <= time <= _LAST_MS:
            time = _milliseconds(time, "the time of a timer")
        if self._node.on_timer is None:
            raise TypeError("set_timer needs process(..., on_timer=function)")
        if type(name) is not str:
            raise TypeError(f"the name of a timer must be a str, not {name!r}")
        if name == self.timer and time <= self.time:
            raise ValueError(f"the timer for {self.time} would fire forever: set it to a later time, not {time}")
        entry = self.entry
        if wall_clock:
            entry.timers.pop(name, None)
            entry.wall_timers[name] = time
            return
        if entry.wall_timers:
            entry.wall_timers.pop(name, None)
        due = time if time > self.stream_time else self.stream_time
        entry.timers[name] = due, time
        if due < entry.timers_at:
            entry.timers_at = due
            heappush(self.due, (due, self.group))

    def cancel_timer(self, name: str = "") -> None:
        self.entry.timers.pop(name, None)
        self.entry.wall_timers.pop(name, None)

    def emit(
        self, value: Any, *, key: Any = ..., timestamp: int | datetime | None = None, headers: NewHeaders | None = None
    ) -> None:
        # Copy the value, because it may be part of the state, which later calls modify.
        value = self._copy(value) if type(value) is self._type else self._converted(value)
        if key is ...:
            key = self.group
        elif key is not None:
            key = key_of(key if type(key) is tuple else (key,))
        time = self.time if timestamp is None else _milliseconds(timestamp, "the timestamp")
        cell = None
        if headers is not None:
            cell = pack_headers(headers.items() if isinstance(headers, Mapping) else headers) or b""
        self.outputs.append((value, self.row, key, time, self.stream_time, cell))

    def _converted(self, value: Any) -> Any:
        """Return a deep copy of an emitted value in the output type. Raise TypeError if it does not fit."""
        if not self._node.emits:
            raise TypeError("emit needs the type of the output: process(..., value=Type)")
        try:
            return self._serde.decode([self._serde.encode(value)])[0]
        except (Broken, TypeError, AttributeError) as error:
            raise TypeError(f"the emitted {type(value).__name__} does not fit value=: {error}") from None

    def take_outputs(self, *, keeps_traces: bool) -> tuple[pl.DataFrame, Sequence[Any]]:
        """Return and clear the buffered outputs, as a frame of metadata and the values.

        An output inherits other columns, such as headers and offset, from the input record that caused it. With
        `keeps_traces`, it inherits the trace even if it has headers of its own.
        """
        values, rows, keys, times, stream_times, headers = zip(*self.outputs, strict=True)
        self.outputs = []
        columns = {
            KEY: pl.Series(keys, dtype=pl.Binary),
            TIME: pl.Series(times, dtype=pl.Int64),
            STREAM_TIME: pl.Series(stream_times, dtype=pl.Int64),
        }
        if headers.count(None) < len(headers):
            columns[HEADERS] = pl.Series(headers, dtype=pl.Binary)
        frame = frame_of([column.alias(name) for name, column in columns.items()])
        if self.frame.height and None not in rows and HEADERS not in columns:  # the usual case, without a query
            inherited = take_rows(drop_columns(self.frame, KEY, TIME, VALUE), np.array(rows))
            frame = set_columns(inherited, [frame[KEY], frame[TIME]])
        elif self.frame.height:
            inherited = self.frame[pl.Series(rows, dtype=pl.UInt32)]
            inherited = inherited.with_columns(frame[KEY], frame[TIME], pl.coalesce(STREAM_TIME, frame[STREAM_TIME]))
            if HEADERS in columns:
                cells = pl.coalesce(frame[HEADERS], HEADERS) if HEADERS in inherited else frame[HEADERS]
                inherited = inherited.with_columns(cells)
            frame = inherited
        if HEADERS in columns:  # Empty bytes mean that the headers were removed. Convert them to null.
            frame = frame.with_columns(pl.when(pl.col(HEADERS) != b"").then(pl.col(HEADERS)))
            if keeps_traces and self.frame.height:
                frame = with_inherited_traces(frame, self.frame[pl.Series(rows, dtype=pl.UInt32)])
        return frame, values


def key_decoder(kinds: Sequence[FieldType]) -> Callable[[bytes], Any]:
    """Return a decoder for group keys. The decoder gives a Python value, or a tuple if the key has several fields."""
    if list(kinds) == [FieldType.STR]:
        return bytes.decode
    types = [kind.stored for kind in kinds]
    if len(kinds) > 1:
        optional = [stored | None for stored in types]
        cells = msgspec.json.Decoder(tuple[*optional], strict=False).decode  # type: ignore[valid-type]
        return lambda key: tuple(kind.from_cells([cell])[0] for kind, cell in zip(kinds, cells(key), strict=True))
    plain: dict[Any, Callable[[bytes], Any]] = {str: bytes.decode, bytes: bytes}
    plain |= dict.fromkeys((datetime, date, Decimal), lambda key: msgspec.convert(key.decode(), types[0]))
    decode = plain.get(types[0]) or msgspec.json.Decoder(types[0], strict=False).decode  # Lax mode accepts "NaN".
    return decode if kinds[0].is_exact else lambda key: kinds[0].from_cells([decode(key)])[0]


def _milliseconds(time: object, what: str) -> int:
    if isinstance(time, datetime) and time.utcoffset() is not None:
        time = epoch_milliseconds(time)
    if type(time) is not int or not 0 <= time <= _LAST_MS:
        raise ValueError(f"{what} must be an int of milliseconds since 1970 or a datetime with a zone, not {time!r}")
    return time
