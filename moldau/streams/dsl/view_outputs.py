"""Declares the key and the columns of an output that has `view=True`, as a SQL program does for its views.

Only the rows of an aggregation are accepted. A function may change the fields that the record key was built from, and
readers would then find a row by a wrong key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from decimal import Decimal

from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.streams.dsl.topology import JSON, AggregationNode, FilterNode, SinkNode, Step
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS, FieldType, FieldTypes
from moldau.streams.dsl.windowing import aggregation_of

_SQL_TYPES = {
    FieldType.INT: "BIGINT",
    FieldType.FLOAT: "DOUBLE",
    FieldType.STR: "VARCHAR",
    FieldType.BOOL: "BOOLEAN",
    FieldType.BYTES: "BLOB",
    FieldType.DATETIME: "TIMESTAMP WITH TIME ZONE",
    FieldType.DATE: "DATE",
    FieldType.UUID: "UUID",
}


def as_view(step: Step, topic: object, output: SinkNode) -> SinkNode:
    """Return `output` with the declaration of a step's rows. Raise ValueError if they cannot be a view."""
    if not isinstance(topic, str) or output.format != JSON or output.key_format is not None:
        raise ValueError("view=True needs one topic and the default formats: remove the option, or use a SQL view")
    aggregation = _aggregation(step)
    _check_scales(aggregation, step.value.schema)
    key = tuple(aggregation.group.by)
    view = ViewDeclaration(
        program="",
        name=topic,
        topic=topic,
        topic_id="",
        kind=ViewKind.UPDATING,
        columns={name: _sql_type(kind) for name, kind in step.value.schema.items()},
        key=key,
        has_row_keys=True,
        key_parts=tuple((name,) for name in key),
    )
    assert output.new_topic is not None
    return replace(output, new_topic=output.new_topic._replace(view=view))


def declared_views(steps: Iterable[Step]) -> list[ViewDeclaration]:
    """Return the declarations of the outputs that have `view=True`. Raise ValueError if one shares its topic."""
    outputs = [step.what for step in steps if isinstance(step.what, SinkNode)]
    views = [output.new_topic.view for output in outputs if output.new_topic and output.new_topic.view]
    writers = Counter(output.topic for output in outputs)
    for view in views:
        if writers[view.topic] > 1:
            raise ValueError(f"{view.topic} has view=True, but another output writes to it too: choose another topic")
    return views


def _aggregation(step: Step) -> AggregationNode:
    """Return the aggregation whose rows a step emits. Raise ValueError unless its group fields identify a row."""
    while isinstance(step.what, FilterNode) and step.previous is not None:
        step = step.previous
    what = aggregation_of(step)
    if what is None or what.reduces or not what.group.by or what.group.window is not None:
        raise ValueError(
            "view=True needs the result of aggregate() after group_by() or group_all(), without windows, and only "
            "filter() may follow it: use create=True instead, or a SQL view"
        )
    return what


def _check_scales(aggregation: AggregationNode, fields: FieldTypes) -> None:
    """Raise ValueError if a column passes on decimals of any scale, because readers of the view would round them."""
    for name, aggregate in aggregation.aggregates.items():
        if aggregate.passes_values and fields[name].python is Decimal:
            raise ValueError(
                f"view=True needs the scale of {name}={aggregate!r}: "
                'give its decimal a type such as Annotated[Decimal, msgspec.Meta(extra={"scale": 2})]'
            )


def _sql_type(kind: FieldType) -> str:
    """Return a field's DuckDB type. A nested value is JSON, because its class may encode fields under other names."""
    if kind.family == "decimal":
        return f"DECIMAL({DECIMAL_DIGITS},{kind.scale})"
    if kind.family == "enum" and kind.item is not None:
        return _sql_type(kind.item)
    return _SQL_TYPES.get(kind, "JSON")
