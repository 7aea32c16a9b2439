"""Translates a SQL join to the kind of DSL join that suits it.

SQL join                                    DSL join
FOR SYSTEM_TIME AS OF                       see `lookup`
ASOF                                        see `asof`
one side is VALUES                          usually none; see `constant_rows`
the conditions bound the event times        `join(window=...)` or `join(within=...)`
an inner join of rows that never change     `join(ttl=None)`
any other                                   `join_current`
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

from sqlglot import exp

from moldau.streams.dsl.join_results import LEFT_ONLY, OUTER_SIDES
from moldau.streams.dsl.windows import Tumbling
from moldau.streams.sql.nodes import Join, fields_in
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.steps.constant_rows import build_join_with_values
from moldau.streams.sql.steps.joins.asof import build_asof_join
from moldau.streams.sql.steps.joins.conditions import Comparison, all_of, join_keys, split_conditions
from moldau.streams.sql.steps.joins.lookup import build_current_lookup
from moldau.streams.sql.steps.joins.time_bounds import time_bound, window_size
from moldau.streams.sql.translation import Translation

_GROWTH = (
    "this join stores every row of a stream. Declare each table's time column in CREATE TABLE ... WITH "
    "(timestamp = 'COLUMN'), and limit the difference between the two columns with BETWEEN. Alternatively, join on "
    "window_start, or look up a keyed table with ASOF JOIN or FOR SYSTEM_TIME AS OF proctime()"
)


def build_join(node: Join, needed: set[str], translation: Translation) -> Relation:
    """Add the steps of a SQL join, and return its relation.

    The DSL join depends on whether the conditions bound the event times, and on whether the inputs can be updated.
    """
    if node.is_lookup:
        return build_current_lookup(node, needed, translation)
    # ASOF makes no difference to a semi or anti join, which only tests whether any row matches.
    if node.is_asof and node.kind not in LEFT_ONLY:
        return build_asof_join(node, needed, translation)
    if (looked_up := build_join_with_values(node, needed, translation)) is not None:
        return looked_up
    equalities, others = split_conditions(node, translation)
    left, right = (translation.build(side, needed | fields_in(*node.conditions)) for side in (node.left, node.right))
    key = _result_key(node, equalities, left, right)
    bound, equalities = _bound(node, equalities, left, right, translation)
    if not (equalities or bound) and () not in (left.key, right.key):
        translation.cross_products.append(node.at)
    kept = needed | fields_in(*others, *(equality.condition for equality in equalities)) | set(key or ())
    left, right = (translation.selected(replace(side, key=None), kept) for side in (left, right))
    on, right_on = join_keys(equalities, translation)
    options = {"on": on, "right_on": right_on, "how": node.kind, "name": translation.step_name("join"), **bound}
    where = all_of(others, translation)
    if bound or (node.kind == "inner" and left.changes == right.changes == Changes.NONE):
        # For an inner join, apply the other conditions in a separate filter, so that editing them needs no state
        # rebuild.
        options["where"] = None if node.kind == "inner" else where
        if bound:
            joined = _join_in_time(node, needed, left, right, options)
        else:
            joined = Relation(left.stream.join(right.stream, ttl=None, **options), Changes.NONE)
        if node.kind == "inner" and where is not None:
            joined = replace(joined, stream=joined.stream.filter(where))
    else:
        joined = Relation(left.stream.join_current(right.stream, where=where, **options), Changes.UPDATES)
    if not bound and (left.grows or right.grows):
        translation.warn_of_growth(_GROWTH, node.at)
    return replace(joined, key=key, grows=left.grows or (right.grows and node.kind not in LEFT_ONLY))


def has_time_bound(node: Join, left: Relation, right: Relation, translation: Translation) -> bool:
    """Return whether a join's conditions limit the difference between the event times of its sides."""
    return bool(_bound(node, split_conditions(node, translation)[0], left, right, translation)[0])


def _bound(
    node: Join, equalities: list[Comparison], left: Relation, right: Relation, translation: Translation
) -> tuple[dict[str, Any], list[Comparison]]:
    """Derive a time bound from a join's conditions.

    Return two things: the time arguments for `Stream.join`, and the remaining equalities, which form the join key. The
    arguments are empty if there is no bound.
    """
    grace = max(left.grace, right.grace) or None
    sizes = [window_size(equality, left, right) for equality in equalities]
    if size_ms := min(filter(None, sizes), default=None):
        others = [equality for equality, size in zip(equalities, sizes, strict=True) if size != size_ms]
        return {"window": Tumbling(size_ms), "grace": grace}, others or equalities[:1]
    if reach := time_bound(node.conditions, left, right, translation):
        return {"within": tuple(timedelta(milliseconds=ms) for ms in reach), "grace": grace}, equalities
    return {}, equalities


def _join_in_time(node: Join, needed: set[str], left: Relation, right: Relation, options: dict[str, Any]) -> Relation:
    """Add a join of two streams with a time bound, and return its relation.

    A result takes the timestamp of a side that meets two conditions: the side is present in every result, and later
    steps use its time fields. If both sides qualify, the left side is used. If neither does, a result gets the later of
    the two timestamps.
    """
    names = {"inner": ["left", "right"], "right": ["right"], "outer": []}.get(node.kind, ["left"])
    sides = {name: left if name == "left" else right for name in names}
    used = (name for name, side in sides.items() if needed & {*side.times, *side.windows})
    timestamp = next(used, "later")
    times, windows = (sides[timestamp].times, sides[timestamp].windows) if timestamp in sides else ({}, {})
    if window := options.get("window"):
        bounds = (entry for side in sides.values() for entry in side.windows.items())
        windows = {**windows, **{name: bound for name, bound in bounds if bound.size_ms == window.size_ms}}
    changes = max(left.changes, right.changes, Changes.CORRECTIONS if OUTER_SIDES[node.kind] else Changes.NONE)
    return Relation(left.stream.join(right.stream, timestamp=timestamp, **options), changes, None, times, windows)


def _result_key(
    node: Join, equalities: Sequence[Comparison], left: Relation, right: Relation
) -> tuple[str, ...] | None:
    """Return the fields that identify a row of a join's result, or None if rows may repeat."""
    if node.kind in LEFT_ONLY:
        return left.key
    # A full join has no key: an unmatched left row and an unmatched right row can both be NULL in all key fields.
    if node.kind == "outer" or left.key is None or right.key is None:
        return None
    if node.kind != "right" and _is_unique(right, [equality.right for equality in equalities]):
        return left.key
    if node.kind != "left" and _is_unique(left, [equality.left for equality in equalities]):
        return right.key
    return *left.key, *right.key


def _is_unique(side: Relation, values: Sequence[exp.Expr]) -> bool:
    """Return whether `values` identify at most one row of `side`.

    A window's start determines its end and vice versa, so `values` need to include only one of them.
    """
    names = {value.name for value in values if isinstance(value, exp.Column)}
    sizes = {bound.size_ms for name, bound in side.windows.items() if name in names}
    names.update(name for name, bound in side.windows.items() if bound.size_ms in sizes)
    return side.key is not None and names.issuperset(side.key)
