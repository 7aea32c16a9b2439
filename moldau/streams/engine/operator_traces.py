"""Says under which keys the traces of each kind of stateful step are remembered. See `causes`."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import polars as pl

from moldau.streams.aggregation.partial.window_assignment import late_records
from moldau.streams.columnar.batch import HEADERS, KEY, STREAM_TIME, TIME
from moldau.streams.dsl.topology import Step
from moldau.streams.engine.frontiers import grouping_of
from moldau.streams.execution.operator import GROUP_KEY
from moldau.streams.execution.step_kind import Traces, Traits
from moldau.streams.tracing.causes import ResultCauses


def note_aggregated(causes: ResultCauses, step: Step, frame: pl.DataFrame, keys: pl.Series) -> None:
    """Remember the traces of an aggregation's input, except for late records."""
    group = grouping_of(step)
    if group is not None and group.window is not None and not group.window.by_clock:
        is_late = late_records(group.window, group.grace_ms, frame[TIME].to_numpy(), frame[STREAM_TIME].to_numpy())
        frame = frame.filter(~is_late)
        keys = keys.filter(~is_late)
    causes.note_groups(step, frame, keys)


def note_input(causes: ResultCauses, step: Step, traits: Traits, frame: pl.DataFrame) -> None:
    """Remember the traces of an operator's input, if its results need them."""
    if HEADERS not in frame.columns:
        return
    match traits.traces:
        case Traces.BY_GROUP | Traces.BY_WINDOW:
            note_aggregated(causes, step, frame, frame[GROUP_KEY])
        case Traces.BY_KEY_AND_TIME:
            causes.note(step, frame, frame[GROUP_KEY], frame[TIME])
        case Traces.BY_KEY:
            causes.note(step, frame, _converted(frame[GROUP_KEY], traits.input_key))


def traced_results(causes: ResultCauses, step: Step, traits: Traits, frame: pl.DataFrame, now_ms: int) -> pl.DataFrame:
    """Return an operator's results with the traces of their causes."""
    match traits.traces:
        case Traces.BY_GROUP:
            return causes.attach_groups(step, frame, now_ms)
        case Traces.BY_KEY_AND_TIME:
            return causes.attach(step, frame, zip(frame[KEY]), zip(frame[TIME], frame[TIME], strict=True))
        case Traces.BY_KEY:
            return causes.attach(step, frame, zip(_converted(frame[KEY], traits.result_key)))
    return frame


def _converted(keys: pl.Series, convert: Callable[[bytes], bytes] | None) -> Iterable[bytes | None]:
    return (key if key is None or convert is None else convert(key) for key in keys)
