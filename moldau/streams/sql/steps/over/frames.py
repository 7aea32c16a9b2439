"""Translates the frame of an OVER clause."""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import timedelta

from sqlglot import exp

from moldau.streams.dsl.over.frames import Frame, Offset
from moldau.streams.sql.nodes import Call, Ordering
from moldau.streams.sql.steps.grouping.columns import formula
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation
from moldau.streams.sql.values.types import TIMESTAMPTZ

WHOLE = Frame(None, None)
UP_TO_PEERS = Frame(None, 0, "groups")
_EXCLUSIONS = {"CURRENT ROW": "row", "TIES": "ties", "GROUP": "group"}


def frame_of(call: Call, order: Sequence[Ordering], translation: Translation) -> Frame:
    """Return the DSL frame for a window function's OVER clause, or SQL's default frame if it has none."""
    if (spec := call.frame) is None:
        return UP_TO_PEERS if order else WHOLE
    unit = spec.text("kind").lower()
    offsets: list[Offset | None] = []
    for edge in ("start", "end"):
        bound = spec.args.get(edge)
        if not isinstance(bound, exp.Expr):
            offsets.append(None if bound == "UNBOUNDED" else 0)
            continue
        size = _distance(bound, order[0].value, translation) if unit == "range" else whole_number(bound, translation)
        if size is None or size != abs(size) or size == math.inf:
            raise SqlError("the bound of a frame must be finite, and zero or more", bound)
        offsets.append(-size if spec.text(f"{edge}_side").lower() == "preceding" else size)
    return Frame(offsets[0], offsets[1], unit, _EXCLUSIONS.get(spec.text("exclude").upper()))


def whole_number(value: exp.Expr, translation: Translation) -> int:
    """Evaluate a constant expression as an integer. Raise SqlError if it is NULL."""
    number: int | None = translation.scalars.constant(formula("CAST(x AS BIGINT)", x=value))
    if number is None:
        raise SqlError("a number is needed here, not NULL", value)
    return number


def _distance(bound: exp.Expr, order: exp.Expr, translation: Translation) -> Offset | None:
    """Evaluate the offset of a RANGE frame, in a form that suits the type of the sort key `order`."""
    scalars = translation.scalars
    kind = translation.type_of(order).id
    if kind == "float":
        raise SqlError("RANGE over a FLOAT is not supported: cast it to DOUBLE", order)
    if translation.type_of(bound).id == "varchar":
        raise SqlError("RANGE needs a number, or an interval such as INTERVAL '1 minute'", bound)
    distance: Offset | None = scalars.constant(bound)
    if kind == TIMESTAMPTZ and scalars.time_zone != "UTC" and scalars.constant(formula("day(x)", x=bound)):
        raise SqlError(f"days have no fixed length in {scalars.time_zone}: give this interval in hours", bound)
    return timedelta(days=distance) if kind == "date" and isinstance(distance, int) else distance
