"""Works out what a lookup does to the corrections of a window's result. Does not import polars.

A lookup sends each record to the partition of its join key. A correction can change an aggregate, so if the join key
reads one, the old and the new result can take different partitions, and overtake each other.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from moldau.streams.dsl.stateless import FieldsKeyNode, KeyNode, RecordMapNode, SelectNode
from moldau.streams.dsl.topology import (
    WINDOW_END,
    WINDOW_START,
    AggregationNode,
    JoinNode,
    MapNode,
    OperatorNode,
    StatelessNode,
    Step,
    async_kind,
    lookup_of,
)
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, fields_of
from moldau.streams.dsl.values.field_types import TYPE_MARK
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.dsl.windows import Session


def window_path(step: Step) -> tuple[AggregationNode, list[Step]] | None:
    """Return the aggregation whose windows' results reach a step, and the steps after it up to that one.

    Return None if the step's records do not stand for the results of windows.
    """
    path: list[Step] = []
    while (aggregation := aggregation_of(step)) is None:
        if step.previous is None or (isinstance(step.what, OperatorNode) and not step.what.passes_records):
            return None
        path.insert(0, step)
        step = step.previous
    return None if aggregation.group.window is None else (aggregation, path)


def join_key(step: Step) -> Sequence[Expr]:
    """Return the parts of the key that a lookup gives its results. Return nothing if a step keeps the key."""
    if isinstance(step.what, JoinNode):
        return () if step.what.table.is_global else step.what.on
    return step.inputs[0].by if lookup_of(step) else ()


def chooses_key(step: Step) -> bool:
    """Return whether the program replaces the records' keys in a step, for example with `with_key`."""
    return isinstance(step.what, StatelessNode) and not step.what.keeps_key


def copies_after(step: Step, copies: Mapping[str, str]) -> Mapping[str, str]:
    """Return the fields of a step's results that are copies of certain earlier fields, given those of its input.

    Each is mapped to the name of the earlier field. The results of a function have none, whatever their names are.
    """
    what = step.what
    if isinstance(what, SelectNode):
        passed = {**{name: name for name in copies if what.extends and name not in what.computed}, **what.passed}
        return {name: copies[old] for name, old in passed.items() if old in copies}
    return {} if _replaces_values(step) else copies


def unordered_fields(aggregation: AggregationNode, path: Sequence[Step]) -> list[str]:
    """Return the fields of the lookups' join keys that a correction may change, unless the last key has all of them.

    Records with the same key then have the same join keys, so they take the same partitions and keep their order.
    """
    fixed = _fixed_at_start(aggregation)
    changing: list[str] = []
    copies: Mapping[str, str] = {}
    chosen: list[str] = []  # A lookup without `on` has the key that the program has chosen.
    is_ordered = True
    for step in path:
        if chooses_key(step):
            chosen = _key_fields(step)
            is_ordered = set(changing) <= {copies.get(name) for name in chosen}
        elif lookup_of(step) or (isinstance(step.what, JoinNode) and not step.what.table.is_global):
            names = [name for name in _names(join_key(step)) or chosen if name not in fixed]
            changing = list(dict.fromkeys([*changing, *names]))
            copies = {**copies, **{name: name for name in names}}
            if join_key(step):
                chosen = []
                is_ordered = not changing
        copies = copies_after(step, copies)
        fixed = _fixed_after(step, fixed)
    return [] if is_ordered else changing


def may_drop_updates(step: Step) -> bool:
    """Return whether a step is an inner lookup in a global table whose join key a window's correction may change."""
    what = step.what
    if not isinstance(what, JoinNode) or not what.table.is_global or what.keeps_unmatched:
        return False
    if (found := window_path(step)) is None:
        return False
    aggregation, path = found
    fixed = _fixed_at_start(aggregation)
    for earlier in path[:-1]:
        fixed = _fixed_after(earlier, fixed)
    return not fixed.issuperset(_names(what.on))


def looks_up_computed_values(aggregation: AggregationNode, path: Sequence[Step]) -> bool:
    """Return whether a function replaces the results' values before a lookup. Their fields are then unknown."""
    last = max((at for at, step in enumerate(path) if join_key(step)), default=0)
    return aggregation.reduces or any(map(_replaces_values, path[:last]))


def has_shared_keys(step: Step) -> bool:
    """Return whether a step's records are whole results of windows, to which a lookup has given its join key.

    Several results of one window can then have the same key. This is false without the setting moldau.window.keys,
    because telling such results apart can add retractions to an output.
    """
    if (found := window_path(step)) is None or not found[0].group.timing.rules.has_window_keys:
        return False
    path = found[1]
    return any(map(join_key, path)) and not any(map(_is_flat_map, path))


def _fixed_at_start(aggregation: AggregationNode) -> set[str]:
    """Return the fields of an aggregation's results that no correction changes."""
    group = aggregation.group
    bounds = [] if isinstance(group.window, Session) else [WINDOW_START, WINDOW_END]
    return set() if aggregation.reduces else {*group.kinds, *bounds}


def _fixed_after(step: Step, fixed: set[str]) -> set[str]:
    """Return the fields of a step's results that no correction changes, given those of its input."""
    what = step.what
    kept = set(copies_after(step, {name: name for name in fixed}))
    if isinstance(what, SelectNode):
        return kept | {name for name, expr in what.computed.items() if fixed.issuperset(_names([expr]))}
    on = what.on if isinstance(what, JoinNode) else join_key(step)
    if on and fixed.issuperset(_names(on)):  # Each correction finds the same row.
        assert step.previous is not None
        return kept | (set(step.value.schema) - set(step.previous.value.schema))
    return kept


def _replaces_values(step: Step) -> bool:
    return isinstance(step.what, MapNode | RecordMapNode) or async_kind(step) not in ("", "filter")


def _is_flat_map(step: Step) -> bool:
    return (isinstance(step.what, MapNode) and step.what.many) or async_kind(step) == "flat_map"


def _key_fields(step: Step) -> list[str]:
    """Return the fields that a chosen key consists of. Return nothing if it is computed."""
    what = step.what
    if isinstance(what, FieldsKeyNode):
        return _names(map(FieldExpr, what.fields))
    return _names([what.key]) if isinstance(what, KeyNode) and isinstance(what.key, FieldExpr) else []


def _names(expressions: Iterable[Expr]) -> list[str]:
    """Return the names of the fields that expressions read, without their declared types."""
    return [name.partition(TYPE_MARK)[0] for expr in expressions for name in fields_of(expr)]
