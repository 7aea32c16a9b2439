"""Traces the columns of a table back to input records, so that the console can mask them. In doubt it names more."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import inspect as mi

from moldau.client.pipeline.reports import ColumnOrigin
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.async_steps import AsyncNode
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.dsl.materialized import MaterializedNode, RecentResultsNode
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.processors import ProcessNode
from moldau.streams.dsl.row_metadata import TIMESTAMP
from moldau.streams.dsl.stateless import FieldsKeyNode, KeyNode, RecordMapNode, SelectNode
from moldau.streams.dsl.tables import ForeignKeyJoinNode, LatestRowsNode, TableJoinNode
from moldau.streams.dsl.topology import (
    WINDOW_END,
    WINDOW_START,
    AggregationNode,
    JoinNode,
    MapNode,
    OperatorNode,
    SourceNode,
    Step,
    TableSource,
)
from moldau.streams.dsl.values.expressions import Expr, fields_of, record_key
from moldau.streams.dsl.values.field_types import RECORD_MARK, TYPE_MARK
from moldau.streams.dsl.values.row_formats import row_format
from moldau.streams.dsl.values.schema import FieldType, ValueType, value_type
from moldau.streams.dsl.values.value_classes import is_model
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.runtime.queries.queried_tables import KEY_COLUMN, column_names

RECORD_KEY = f"{RECORD_MARK}key"
_GROUP = "group by "  # before a field of a group: the result of a reduce may have another field of that name
_ANYTHING = f"{RECORD_MARK}anything"
_HEADERS = f"{RECORD_MARK}header"  # change capture repeats values in them


def table_origins(graph: ProgramGraph, table: Step) -> dict[str, ColumnOrigin]:
    """Return the origin of each column. That of "*" applies to the others, such as the fields of a dict."""
    what = getattr(table.what, "aggregation", table.what)
    fields = {column: name for name, column in column_names(table.value).items()}
    if isinstance(what, AggregationNode):
        fields |= {name: _GROUP + name for name in what.group.kinds}
        fields |= dict.fromkeys((WINDOW_START, WINDOW_END) if what.group.window else (), TIMESTAMP)
    origins = {column: column_origin(graph, table, name) for column, name in {KEY_COLUMN: RECORD_KEY, **fields}.items()}
    return {"*": ColumnOrigin(is_unknown=column_origin(graph, table, "*").is_unknown), **origins}


def column_origin(graph: ProgramGraph, table: Step, field: str) -> ColumnOrigin:
    """`field` is one of the table's, or RECORD_KEY.

    The results of a mapped function are unknown, unless it has `keeps_fields`: no value moves to another old field.
    """
    origin, pending, seen = ColumnOrigin(), [(table, field)], set[tuple[Step, str]]()
    while pending:
        step, name = place = pending.pop()
        if name.startswith((_ANYTHING, _HEADERS)):
            return ColumnOrigin(is_unknown=True)
        if place in seen:
            continue
        seen.add(place)
        what, inputs = step.what, graph.inputs[step]
        if isinstance(what, ForeignKeyJoinNode):  # its second input has the right table's rows in encoded form
            inputs = [inputs[0], graph.inputs[graph.inputs[inputs[1]][0]][1]]
        if isinstance(what, SourceNode):
            _add_source(origin, what, step.value, name)
            continue
        if isinstance(what, CapturedRowsNode):
            if _has(what.row, name):
                _add_source(origin, graph.plan.stream_of(step), what.row, name)
            if name == TIMESTAMP and isinstance(what.timestamp, str):
                pending.append((step, what.timestamp))
            continue
        joined = [what.table] if isinstance(what, JoinNode) else []
        for earlier in _input_fields(step, name, [*(each.value for each in inputs), *(each.value for each in joined)]):
            pending += [(each, earlier) for each in inputs if _has(each.value, earlier)]
            for source in (each for each in joined if _has(each.value, earlier)):
                _add_source(origin, source, source.value, earlier)
    return origin


def _has(value: ValueType, name: str) -> bool:
    return name.startswith(RECORD_MARK) or value.schema.is_open or name in list(value.schema)


def _add_source(origin: ColumnOrigin, source: SourceNode | TableSource, value: ValueType, name: str) -> None:
    form = row_format(value.type)
    if name == RECORD_KEY:
        origin.has_key = True
        origin.fields += form.key_columns if form else ()
    elif name == TIMESTAMP and isinstance(source.timestamp, str):
        _add_source(origin, source, value, source.timestamp)
    elif not name.startswith(RECORD_MARK):
        kind = value.schema.get(name, FieldType.ANY)
        origin.is_nested |= kind.family in ("any", "other", "list", "map", "struct")
        names = [name, *(field.encode_name for field in value.fields if field.name == name)]
        for cls in value.union.classes.values() if value.union else ():  # a class may have its own alias for the field
            if name in (member := value_type(cls)).schema:
                _add_source(origin, source, member, name)
        if is_model(value.type) and name in value.type.model_fields:
            alias = value.type.model_fields[name].validation_alias or name
            names += [str(getattr(choice, "path", [choice])[0]) for choice in getattr(alias, "choices", [alias])]
        if form is not None:
            names = [column for column, attribute in form.attributes.items() if attribute == name]
            origin.has_key |= names[0] in form.key_columns
            origin.is_nested |= isinstance(form.captured_types()[names[0]], mi.DictType)
        if any(new in names for _, new, _ in source.renames):
            names += [old for old, _, _ in source.renames]
        origin.fields = sorted({*origin.fields, *names})


def _input_fields(step: Step, name: str, inputs: list[ValueType]) -> Iterable[str]:
    what = getattr(step.what, "stored", step.what)  # the versions of a table have the same fields
    what = getattr(what, "aggregation", what)
    if isinstance(what, ProcessNode) and name == RECORD_KEY:
        return [field for sent in step.inputs for expr in sent.by or [record_key()] for field in _read_by(expr)]
    if isinstance(what, ProcessNode | AsyncNode | RecordMapNode):
        return [_ANYTHING]
    if name.startswith(RECORD_MARK):
        return _key_fields(step) if name == RECORD_KEY else [name]
    if isinstance(what, SelectNode):
        return _read_by(what.computed[name]) if name in what.computed else _with_parents(what.passed.get(name, name))
    if isinstance(what, OverNode) and name in what.functions:
        return _aggregated(what.functions[name].aggregate)
    if isinstance(what, AggregationNode):
        if name.removeprefix(_GROUP) in what.group.kinds and (name.startswith(_GROUP) or not what.reduces):
            return _read_by(what.group.by.get(name.removeprefix(_GROUP), record_key()))
        if what.reduces:
            return [_ANYTHING]
        return _aggregated(what.aggregates[name]) if name in what.aggregates else [TIMESTAMP]
    if isinstance(what, MapNode) and not getattr(what.function, "keeps_fields", False):
        return [_ANYTHING]
    given = [field for value in inputs for field in value.schema]
    if name in given or (len(inputs) == 1 and inputs[0].schema.is_open):
        return [name]
    # It has a join's prefix, or replaces a field, as the item of a list does.
    renamed = [field for field in given if name.endswith(field) or (len(inputs) == 1 and not _has(step.value, field))]
    return renamed if renamed and not step.value.schema.is_open else [_ANYTHING]


def _key_fields(step: Step) -> Iterable[str]:
    what = step.what
    if isinstance(what, KeyNode) and isinstance(what.key, Expr):
        return _read_by(what.key)
    if isinstance(what, FieldsKeyNode):
        return [name for field in what.fields for name in _with_parents(field)]
    if isinstance(what, MaterializedNode | RecentResultsNode):
        return [RECORD_KEY] if isinstance(what, MaterializedNode) and what.is_keyed else step.value.schema
    is_stateless = not isinstance(what, OperatorNode | AggregationNode)
    is_table = isinstance(what, LatestRowsNode | TableJoinNode)
    keeps_key = is_table or (is_stateless and getattr(what, "keeps_key", True))
    return [RECORD_KEY if keeps_key else _ANYTHING]


def _aggregated(aggregate: Aggregate | None) -> Iterable[str]:
    """Ranks and counts show no values."""
    if aggregate is None or aggregate.kind == "count":
        return []
    return [_ANYTHING] if aggregate.of is None else _read_by(aggregate.of)


def _read_by(expr: Expr) -> Iterator[str]:
    return (name for field in fields_of(expr) for name in _with_parents(field.rsplit(TYPE_MARK, 1)[0]))


def _with_parents(path: str) -> list[str]:
    parts = path.split(".")
    return [".".join(parts[: depth + 1]) for depth in range(len(parts))]
