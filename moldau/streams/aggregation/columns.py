"""Builds the polars expressions that compute, merge and finish count, sum, min, max and mean."""

from __future__ import annotations

from typing import NamedTuple

import polars as pl

from moldau.streams.columnar.batch import ROW
from moldau.streams.columnar.frames import constant_column
from moldau.streams.columnar.keys import canonical
from moldau.streams.columnar.polars_expressions import DTYPES, checked_sum, to_polars
from moldau.streams.dsl.aggregate_kinds import Algorithm
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.topology import AggregationNode
from moldau.streams.dsl.values.expressions import FieldExpr, fields_of
from moldau.streams.dsl.values.schema import FieldType, FieldTypes

COUNT = "\0count"


class PartialColumn(NamedTuple):
    """Describes how one column of partial aggregates is computed from records and merged."""

    name: str
    kind: FieldType
    compute: pl.Expr
    merge: str  # sum, min, max, nan_max, reduce, summary or remainder
    field: str | None = None  # the input field, if it is read directly; COUNT for a count of records
    terms: pl.Expr | None = None  # the values to add, if the column is a float sum
    # If `field` is COUNT, this may name a field. Records in which that field is null are not counted.
    counted: str | None = None


def argument(aggregate: Aggregate, schema: FieldTypes) -> pl.Expr:
    """Return an expression for an aggregate's input value, which is null where its filter rejects a record."""
    of = pl.lit(1) if aggregate.of is None else to_polars(aggregate.of, schema)
    if not any(name for expr in (aggregate.of, aggregate.where) if expr is not None for name in fields_of(expr)):
        # Repeat a constant for each row. Otherwise the aggregate would see the constant only once.
        of = pl.when(pl.int_range(pl.len()) >= 0).then(of)
    return of if aggregate.where is None else pl.when(to_polars(aggregate.where, schema)).then(of)


def sole_field(aggregate: Aggregate) -> str | None:
    """Return the field's name if the aggregate reads just one plain field, and otherwise None.

    Such an aggregate ignores the records in which the field is null.
    """
    return (
        aggregate.of.name if type(aggregate.of) is FieldExpr and aggregate.where is None and not aggregate.by else None
    )


def with_added_fields(frame: pl.DataFrame, what: AggregationNode) -> pl.DataFrame:
    """Add null columns for the fields that newly added aggregates read and older records lack."""
    missing = set(what.fields or ()).intersection(map(sole_field, what.aggregates.values())).difference(frame.columns)
    return frame.hstack([constant_column(name, None, DTYPES[what.of.schema[name]], frame.height) for name in missing])


def has_summary(aggregate: Aggregate) -> bool:
    """Return whether a `Summary` computes the aggregate's partial states."""
    return not aggregate.traits.is_columnar and aggregate.traits.algorithm is not Algorithm.REDUCE


def partial_columns(name: str, aggregate: Aggregate, schema: FieldTypes) -> list[PartialColumn]:
    """Return the columns that hold the state of an aggregate. A mean, for example, needs a sum and a count."""
    algorithm = aggregate.traits.algorithm
    if algorithm is Algorithm.REDUCE:
        return [PartialColumn(name, FieldType.BYTES, pl.col(ROW), "reduce")]
    if has_summary(aggregate):
        return [PartialColumn(name, FieldType.BYTES, pl.lit(None, pl.Binary), "summary")]
    if aggregate.of is None and aggregate.where is None:
        return [PartialColumn(name, FieldType.INT, pl.len().cast(pl.Int64), "sum", COUNT)]
    of = argument(aggregate, schema)
    kind = aggregate.result(schema)
    field = aggregate.of.name if isinstance(aggregate.of, FieldExpr) and aggregate.where is None else None
    present = PartialColumn(
        f"{name}\0count", FieldType.INT, of.count().cast(pl.Int64), "sum", field and COUNT, counted=field
    )
    if algorithm is Algorithm.COUNT:
        return [present._replace(name=name)]
    if algorithm is Algorithm.MEAN:
        total = of.cast(pl.Float64).sum()
        return [PartialColumn(f"{name}\0sum", FieldType.FLOAT, total, "sum", terms=of), present]
    if algorithm is Algorithm.SUM:
        part = PartialColumn(
            name,
            kind,
            compute=checked_sum(of, kind),
            merge="sum",
            field=field,
            terms=of if kind is FieldType.FLOAT else None,
        )
        return [part, present] if aggregate.null_if_empty else [part]
    if algorithm is not Algorithm.EXTREME:
        raise ValueError(f"{aggregate!r} cannot be computed in plain columns")
    if aggregate.nan_is_largest and kind is FieldType.FLOAT:
        return [PartialColumn(name, kind, of.nan_max(), "nan_max")]
    if aggregate.traits.is_descending:
        return [PartialColumn(name, kind, of.max(), "max", field)]
    return [PartialColumn(name, kind, of.min(), "min", field)]


def merged_column(part: PartialColumn) -> pl.Expr:
    """Return the expression that merges a column of partial aggregates within each group.

    For `reduce` and `Summary` aggregates, the expression only collects the states in a list. The caller must merge
    them.
    """
    column = pl.col(part.name)
    if part.merge in ("reduce", "summary"):
        return column
    if part.merge == "remainder":
        return column.first()
    if part.merge == "sum":
        return checked_sum(column, part.kind)
    if part.merge == "nan_max":
        return column.nan_max()
    return column.min() if part.merge == "min" else column.max()


def finished_column(name: str, aggregate: Aggregate, dtype: pl.DataType | None) -> pl.Expr:
    """Return the expression that computes an aggregate's result from its state columns.

    `dtype` is the type of the state column `name`. The sign of a float zero is normalized, because polars returns 0.0
    or -0.0 depending on the order of the records.
    """
    if aggregate.null_if_empty:
        return pl.when(pl.col(f"{name}\0count") > 0).then(canonical(pl.col(name), dtype)).alias(name)
    if aggregate.traits.algorithm is not Algorithm.MEAN:
        return canonical(pl.col(name), dtype).alias(name)
    total = canonical(pl.col(f"{name}\0sum"), pl.Float64)
    count = pl.col(f"{name}\0count")
    return pl.when(count > 0).then(total / count).otherwise(None).alias(name)
