"""Traces the columns of a table back to input fields, so that the console can mask them.

When in doubt, it reports too many fields rather than too few.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from msgspec import inspect as mi

from moldau.client.pipeline.reports import ColumnOrigin
from moldau.streams.columnar.computed_field import timestamp_fields
from moldau.streams.columnar.row_formats import row_format
from moldau.streams.dsl.aggregate_kinds import Takes
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.direct_views import DirectViewNode
from moldau.streams.dsl.operator_traits import KeyOrigin
from moldau.streams.dsl.row_metadata import TIMESTAMP
from moldau.streams.dsl.stateless import FieldsKeyNode, KeyNode, RecordMapNode, SelectNode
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
    captured_table_of,
)
from moldau.streams.dsl.values.expressions import Expr, fields_of, record_key
from moldau.streams.dsl.values.field_types import RECORD_MARK, TYPE_MARK
from moldau.streams.dsl.values.schema import FieldType, ValueType, value_type
from moldau.streams.dsl.values.value_classes import is_model
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.runtime.queries.queried_tables import KEY_COLUMN, column_names

RECORD_KEY = f"{RECORD_MARK}key"
_GROUP = "group by "  # prefix for grouping fields, because a reduce's result may use the same names
_ANYTHING = f"{RECORD_MARK}anything"
# Headers may come from any field, because the capture connectors copy field values into them.
_HEADERS = f"{RECORD_MARK}header"


def table_origins(graph: ProgramGraph, table: Step) -> dict[str, ColumnOrigin]:
    """Return the input fields from which each column of a table is computed.

    The entry "*" applies to all unlisted columns, such as the fields of a dict.
    """
    fields = {column: name for name, column in column_names(table.value).items()}
    if what := aggregation_of(table):
        fields |= {name: _GROUP + name for name in what.group.kinds}
        fields |= dict.fromkeys((WINDOW_START, WINDOW_END) if what.group.window else (), TIMESTAMP)
    origins = {column: column_origin(graph, table, name) for column, name in {KEY_COLUMN: RECORD_KEY, **fields}.items()}
    return {"*": ColumnOrigin(is_unknown=column_origin(graph, table, "*").is_unknown), **origins}


def column_origin(graph: ProgramGraph, table: Step, field: str) -> ColumnOrigin:
    """Trace one field of a table, or its RECORD_KEY, back to the fields of the input topics.

    A `map` function could compute a field from anything, so the origin is then unknown. The exception is a function
    that is marked with `keeps_fields`. Such a function never copies one field's value into another existing field.
    """
    origin = ColumnOrigin()
    pending = [(table, field)]
    seen = set[tuple[Step, str]]()
    while pending:
        step, name = place = pending.pop()
        if name.startswith((_ANYTHING, _HEADERS)):
            return ColumnOrigin(is_unknown=True)
        if place in seen:
            continue
        seen.add(place)
        what = step.what
        inputs = graph.inputs[what.input_reader(step) if isinstance(what, OperatorNode) else step]
        if isinstance(what, SourceNode):
            _add_source(origin, what, step.value, name)
            continue
        if captured := captured_table_of(step):
            if _has(captured.value, name):
                _add_source(origin, graph.plan.stream_of(step), captured.value, name)
            if name == TIMESTAMP:
                pending += [(step, timed) for timed in timestamp_fields(captured.timestamp)]
            continue
        joined = [what.table] if isinstance(what, JoinNode) else []
        for earlier in _input_fields(step, name, [*(sent.value for sent in inputs), *(side.value for side in joined)]):
            pending += [(sent, earlier) for sent in inputs if _has(sent.value, earlier)]
            for source in (side for side in joined if _has(side.value, earlier)):
                _add_source(origin, source, source.value, earlier)
    return origin


def _has(value: ValueType, name: str) -> bool:
    """Return whether records of this type may have the named field."""
    return name.startswith(RECORD_MARK) or value.schema.is_open or name in list(value.schema)


def _add_source(origin: ColumnOrigin, source: SourceNode | TableSource, value: ValueType, name: str) -> None:
    """Add a source's field to `origin`, under every name that the field may have in the topic."""
    form = row_format(value.type)
    if name == RECORD_KEY:
        origin.has_key = True
        origin.fields += form.key_columns if form else ()
    elif name == TIMESTAMP:
        for timed in timestamp_fields(source.timestamp):
            _add_source(origin, source, value, timed)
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
            origin.is_nested |= isinstance(form.captured_types().get(names[0]), mi.DictType)
        if any(new in names for _, new, _ in source.renames):
            names += [old for old, _, _ in source.renames]
        origin.fields = sorted({*origin.fields, *names})


def _input_fields(step: Step, name: str, inputs: list[ValueType]) -> Iterable[str]:
    """Return the input fields from which a step computes its field `name`, or `[_ANYTHING]` if they are unknown."""
    what = step.what.field_origins if isinstance(step.what, OperatorNode) else step.what
    if isinstance(what, RecordMapNode) or (what is None and name != RECORD_KEY):
        return [_ANYTHING]
    if name.startswith(RECORD_MARK):
        return _key_fields(step) if name == RECORD_KEY else [name]
    if isinstance(what, DirectViewNode):
        return [what.passed.get(name, _ANYTHING)]
    if isinstance(what, SelectNode):
        return _read_by(what.computed[name]) if name in what.computed else _with_parents(what.passed.get(name, name))
    if isinstance(what, Mapping) and name in what:
        return _aggregated(what[name])
    if isinstance(what, AggregationNode):
        if name.removeprefix(_GROUP) in what.group.kinds and (name.startswith(_GROUP) or not what.reduces):
            return _read_by(what.group.by.get(name.removeprefix(_GROUP), record_key()))
        if what.reduces:
            return [_ANYTHING]
        return _aggregated(what.aggregates[name]) if name in what.aggregates else [TIMESTAMP]
    if isinstance(what, MapNode) and not getattr(what.function, "keeps_fields", False):
        return [_ANYTHING]
    known = [field for value in inputs for field in value.schema]
    if name in known or (len(inputs) == 1 and inputs[0].schema.is_open):
        return [name]
    # No input field has this name, so look for a renamed field. A join may have added a prefix to its name. Or it may
    # have been replaced: `explode`, for example, replaces a list field with a field for one item.
    renamed = [field for field in known if name.endswith(field) or (len(inputs) == 1 and not _has(step.value, field))]
    return renamed if renamed and not step.value.schema.is_open else [_ANYTHING]


def _key_fields(step: Step) -> Iterable[str]:
    """Return the input fields behind a step's record key. Return `[_ANYTHING]` if they are unknown."""
    what = step.what
    if isinstance(what, KeyNode) and isinstance(what.key, Expr):
        return _read_by(what.key)
    if isinstance(what, DirectViewNode):
        return [what.passed[field] for field in what.key_fields]
    if isinstance(what, FieldsKeyNode):
        return [name for field in what.fields for name in _with_parents(field)]
    if not isinstance(what, OperatorNode):
        keeps_key = not isinstance(what, AggregationNode) and getattr(what, "keeps_key", True)
    elif what.key_origin is KeyOrigin.GROUP_KEY:
        return [field for sent in step.inputs for expr in sent.by or [record_key()] for field in _read_by(expr)]
    elif what.key_origin is KeyOrigin.CONTENT:
        return step.value.schema
    else:
        keeps_key = what.key_origin is KeyOrigin.RECORD_KEY
    return [RECORD_KEY if keeps_key else _ANYTHING]


def _aggregated(aggregate: Aggregate | None) -> Iterable[str]:
    """Return the input fields whose values an aggregate may reveal. Ranks and counts reveal none."""
    if aggregate is None or aggregate.traits.takes is Takes.PRESENCE:
        return []
    return [_ANYTHING] if aggregate.of is None else _read_by(aggregate.of)


def _read_by(expr: Expr) -> Iterator[str]:
    return (name for field in fields_of(expr) for name in _with_parents(field.rsplit(TYPE_MARK, 1)[0]))


def _with_parents(path: str) -> list[str]:
    """Return a dotted path and all its prefixes, such as ["a", "a.b"] for "a.b"."""
    parts = path.split(".")
    return [".".join(parts[: depth + 1]) for depth in range(len(parts))]
