"""Adds the window bounds of `tumble` and `hop` to each row, unless an aggregation uses the windows directly."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from math import gcd

from duckdb.sqltypes import BIGINT
from sqlglot import exp

from moldau.streams.dsl.values.expressions import col
from moldau.streams.dsl.windows import Hopping, Session, Tumbling, hopping, session, tumbling
from moldau.streams.sql.nodes import Node, Scan, TimeWindows, Unnest, field, fields_in
from moldau.streams.sql.relations import Relation, WindowBound
from moldau.streams.sql.steps.grouping.columns import formula
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation


def as_node(relation: Relation) -> Node:
    """Wrap an already built relation in a plan node, so that it can be the input of other nodes."""
    return Scan(lambda *_: relation, {name: name for name in relation.fields})


def window_of(node: TimeWindows, translation: Translation) -> Tumbling | Hopping | Session:
    """Return the DSL window for a call of `tumble`, `hop` or `session`."""
    size = _duration(node.size, translation)
    slide = size if node.slide is None else _duration(node.slide, translation)
    if node.kind == "session":
        return session(size)
    if slide > size:
        raise SqlError("the slide is longer than the size: write hop(table, time, slide, size)", node.at)
    try:
        return tumbling(size) if slide == size else hopping(size, slide)
    except ValueError as error:
        raise SqlError(str(error).replace("raise every", "use a longer slide"), node.at) from None


def _duration(value: exp.Expr, translation: Translation) -> timedelta:
    """Evaluate a window's size or slide. Raise SqlError unless it is a constant, positive duration."""
    if fields_in(value) or translation.type_of(value).id not in ("interval", "varchar"):
        raise SqlError("a window needs a constant duration, such as INTERVAL '1 minute'", value)
    duration: timedelta | None = translation.scalars.constant(formula("CAST(x AS INTERVAL)", x=value))
    if duration is None or duration <= timedelta(0) or duration.microseconds % 1000:
        raise SqlError("a window's duration must be a positive, whole number of milliseconds", value)
    return duration


def slide_ms(window: Tumbling | Hopping) -> int:
    return window.every_ms if isinstance(window, Hopping) else window.size_ms


def timestamp_delay_ms(node: TimeWindows, window: Tumbling | Hopping | Session, relation: Relation) -> int | None:
    """Return the record timestamp minus the window's time column, in ms, or None if the difference is unknown.

    A difference that can never put the two times into different windows counts as 0.
    """
    if node.time is None:
        return 0
    time = node.time.unnest()
    if not isinstance(time, exp.Column):
        return None
    bound = relation.windows.get(time.name)
    if bound and not isinstance(window, Session) and not gcd(window.size_ms, slide_ms(window)) % bound.size_ms:
        return -(bound.offset_ms // bound.size_ms) * bound.size_ms
    return relation.times.get(time.name)


def build_time_windows(node: TimeWindows, needed: set[str], translation: Translation) -> Relation:
    """Add the steps that give each row its window bounds. `hop` repeats a row for each of its windows."""
    window = window_of(node, translation)
    kept = needed - {node.start, node.end}
    if isinstance(window, Session) or node.time is None:
        raise SqlError(
            "in a session or proctime() window, window_start and window_end exist only after aggregation: add GROUP "
            "BY window_start. Do not use them inside an aggregate, or in one expression with other columns. Put any "
            "join after the aggregation, or pass the window a subquery with an ASOF JOIN",
            node.at,
        )
    if kept == needed and not isinstance(window, Hopping):
        return translation.build(node.input, needed)
    relation = translation.build(node.input, kept | fields_in(node.time))
    is_aligned = timestamp_delay_ms(node, window, relation) == 0
    time = translation.scalars.to_milliseconds(translation.compiled(node.time), translation.type_of(node.time))
    start = time - time % slide_ms(window)
    key = relation.key
    if isinstance(window, Hopping):
        time_ms, last_ms, start_ms = (translation.new_field(f"{part}_ms", BIGINT) for part in ("time", "last", "start"))
        relation = translation.selected(relation, kept, {time_ms: time, last_ms: start})
        starts = formula(f"range(x, y - {window.size_ms}, -{window.every_ms})", x=field(last_ms), y=field(time_ms))
        kept |= set(key or ())
        relation = translation.build(Unnest(as_node(relation), starts, start_ms), {*kept, start_ms})
        relation = replace(relation, key=None)
        start = col(start_ms)
        key = None if key is None else (*key, node.start)
    offsets = {node.start: 0, node.end: window.size_ms}
    offsets = {name: offset for name, offset in offsets.items() if name in needed or name in (key or ())}
    bounds = {
        name: translation.scalars.from_milliseconds(start + offset if offset else start, translation.types[name])
        for name, offset in offsets.items()
    }
    relation = replace(translation.selected(relation, kept, bounds), key=key)
    if isinstance(window, Hopping) or not is_aligned:
        return relation
    added = {name: WindowBound(window.size_ms, offset) for name, offset in offsets.items()}
    return replace(relation, windows={**relation.windows, **added})
