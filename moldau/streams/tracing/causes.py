"""Gives traces to the results of the stateful steps that do not pass headers on.

The traces of a step's input are remembered under a key, by which its results find them again:

    step                                  causes of a result
    aggregation with windows              the records of its group in its window
    window function of a stream           the records of its group with its timestamp
    join of two streams                   its two records
    join of changing rows                 the new rows in it, or else the new rows with its join key
    other aggregations, joins, rankings   the new records with its key

A result with one cause gets that trace. A result with several gets a span that links to them.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from itertools import repeat

import msgspec
import polars as pl

from moldau.client.trace_headers import is_sampled, without_baggage
from moldau.streams.columnar.batch import HEADERS, KEY, TIME
from moldau.streams.columnar.headers import last_values
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.topology import Step
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.dsl.windows import Calendar, FixedWindow, Tumbling, Window
from moldau.streams.tracing.columns import traces_of, with_traces
from moldau.streams.tracing.memory import Entry, TraceMemory
from moldau.streams.tracing.spans import ProgramSpans

# A partial aggregate in a repartition topic has its records' times and traces in this header, as a JSON list of pairs.
TRACES_HEADER = "moldau.traces"
_HEADER_SHARE = 16  # The header may take this fraction of a record's maximum size.

_decode_entries = msgspec.json.Decoder(list[Entry]).decode
_Groups = dict[tuple[Step, Hashable], dict[Entry, None]]


class ResultCauses:
    """Remembers the traces of stateful steps' input: `limit` of the current commit, and as many for later commits."""

    def __init__(self, spans: ProgramSpans, limit: int) -> None:
        self._spans = spans
        self._limit = limit
        self._new = TraceMemory(limit)
        self._lasting = TraceMemory(limit)
        self._steps: set[Step] = set()  # the steps that have had traced input
        self._unsent: _Groups = {}  # the input of aggregations, which may be for another process
        self._arrived: _Groups = {}
        self._combined: dict[tuple[Step, tuple[str, ...]], str] = {}

    def note(
        self, step: Step, frame: pl.DataFrame, keys: Iterable[Hashable], times: Iterable[int] | None = None
    ) -> None:
        """Remember the traces of input rows. With `times`, they are kept for the results of later commits too."""
        if HEADERS not in frame.columns:
            return
        memory = self._new if times is None else self._lasting
        for trace, key, time in zip(traces_of(frame), keys, repeat(0) if times is None else times, strict=False):
            if trace:
                self._steps.add(step)
                memory.add((step, key), time, trace)

    def attach(
        self,
        step: Step,
        frame: pl.DataFrame,
        keys: Iterable[Sequence[Hashable]],
        times: Iterable[tuple[int, int]] | None = None,
    ) -> pl.DataFrame:
        """Give the results that have no trace yet the traces that were noted under any of their keys.

        `times` has each result's first and last time, if the input was noted with times.
        """
        if step not in self._steps:
            return frame
        memory = self._new if times is None else self._lasting
        most = self._spans.tracer.links_max + 2  # Even without links, one cause must be told from several.
        traces = []
        for own, row_keys, (first, last) in zip(traces_of(frame), keys, times or repeat((0, 0)), strict=False):
            found = [] if own else [trace for key in row_keys for trace in memory.find((step, key), first, last, most)]
            traces.append(self._one_trace(step, found))
        return with_traces(frame, traces)

    def attach_sides(
        self, step: Step, frame: pl.DataFrame, lefts: Iterable[Hashable], rights: Iterable[Hashable]
    ) -> pl.DataFrame:
        """Give traces to the results of a join whose input was noted under its side and the row's identity."""
        keys = ([(LEFT, left), (RIGHT, right)] for left, right in zip(lefts, rights, strict=True))
        return self.attach(step, frame, keys)

    def _one_trace(self, step: Step, traces: Sequence[str]) -> str:
        """Return the trace of a result that has these causes."""
        distinct = tuple(dict.fromkeys(reversed(traces)))
        if len(distinct) < 2:
            return distinct[0] if distinct else ""
        if (step, distinct) not in self._combined:
            span = self._spans.tracer.start(f"combine {step.label}", distinct)
            self._combined[step, distinct] = self._spans.adopt(span)
        return self._combined[step, distinct]

    def attach_partners(self, step: Step, frame: pl.DataFrame, keys: Iterable[Hashable]) -> pl.DataFrame:
        """Link each result of a stream join, which has its left record's trace, to that of its right record."""
        if step not in self._steps:
            return frame
        traces = []
        for left, key in zip(traces_of(frame), keys, strict=True):
            trace = next(iter(self._lasting.find((step, key), 0, 0, 1)), "")
            if left and trace and left != trace:
                trace = self._spans.adopt(self._spans.tracer.child(f"combine {step.label}", left, [trace]))
            traces.append(trace)
        return with_traces(frame, traces)

    def end_round(self, now_ms: int, *, is_finished: bool) -> None:
        """End a commit of the engine. The new traces are forgotten, unless steps have left input for the next one."""
        for step in {step for step, _ in self._unsent | self._arrived}:
            self.settle(step, now_ms)
        self._combined.clear()
        if is_finished:
            self._new = TraceMemory(self._limit)

    # Aggregations.

    def note_groups(self, step: Step, frame: pl.DataFrame, keys: pl.Series) -> None:
        """Remember the traces of an aggregation's input, until they are settled or sent to another process."""
        window = window_of(step)
        for trace, key, time in zip(traces_of(frame), keys.to_list(), frame[TIME].to_list(), strict=True):
            if trace and key is not None:
                self._unsent.setdefault((step, key), {})[_pane(window, time), trace] = None

    def take_headers(self, step: Step, keys: pl.Series, record_bytes: int) -> list[bytes | None]:
        """Return the value of TRACES_HEADER for the partial aggregates with these keys, which leave the process."""
        groups = (list(self._unsent.pop((step, key), ())) for key in keys.to_list())
        return [_encoded(entries, record_bytes // _HEADER_SHARE) if entries else None for entries in groups]

    def receive(self, step: Step, records: RecordColumns) -> None:
        """Remember the traces that came with partial aggregates through a repartition topic."""
        if records.headers is None:
            return
        for key, value in zip(records.keys, last_values(records.headers, TRACES_HEADER), strict=True):
            if value is not None:
                self._arrived.setdefault((step, key), {}).update(dict.fromkeys(_decode_entries(value)))

    def settle(self, step: Step, now_ms: int) -> None:
        """Make the traces of an aggregation's input available to its results."""
        window = window_of(step)
        memory = self._new if window is None else self._lasting
        for groups in self._unsent, self._arrived:
            for group in [group for group in groups if group[0] is step]:
                self._steps.add(step)
                for time, trace in groups.pop(group):
                    memory.add(group, now_ms if window is not None and window.by_clock else time, trace)

    def attach_groups(self, step: Step, frame: pl.DataFrame, now_ms: int) -> pl.DataFrame:
        """Give traces to the results of an aggregation with fixed windows, or without windows."""
        self.settle(step, now_ms)
        window = window_of(step)
        if not isinstance(window, FixedWindow):
            return self.attach(step, frame, zip(frame[KEY]))
        return self.attach(step, frame, zip(frame[KEY]), ((_start(window, last), last) for last in frame[TIME]))


def window_of(step: Step) -> Window | None:
    """Return the window of any kind of aggregation."""
    return what.group.window if (what := aggregation_of(step)) else None


def _start(window: FixedWindow, last: int) -> int:
    """Return the start of the window whose last millisecond is `last`."""
    return window.start(last) if isinstance(window, Calendar) else last + 1 - window.size_ms


def _pane(window: Window | None, time: int) -> int:
    """Return the time under which a record is remembered. In a tumbling window, a trace then needs only one entry."""
    if window is None:
        return 0
    return window.start(time) if isinstance(window, Tumbling) else time


def _encoded(entries: list[Entry], most_bytes: int) -> bytes:
    """Encode as many entries as fit, beginning with the sampled ones."""
    entries.sort(key=lambda entry: not is_sampled(entry[1]))
    if len(data := msgspec.json.encode(entries)) <= most_bytes:
        return data
    entries = [(time, without_baggage(trace)) for time, trace in entries]
    while len(data := msgspec.json.encode(entries)) > most_bytes and entries:
        del entries[len(entries) // 2 :]
    return data
