"""Translates each aggregate function to an expression over the DSL's aggregates.

If the DSL cannot compute a function incrementally, the values are stored in a list, which DuckDB aggregates.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial

from duckdb.sqltypes import BIGINT, DOUBLE
from sqlglot import exp

from moldau.streams.dsl import aggregates as dsl
from moldau.streams.sql.nodes import Call, Ordering
from moldau.streams.sql.steps.grouping.calls import COMPARABLE, FLOATS, NUMBERS, AggregateCall, boxed
from moldau.streams.sql.steps.grouping.columns import AggregateColumns, formula
from moldau.streams.sql.steps.grouping.comoments import Comoment
from moldau.streams.sql.syntax.dialect import parse
from moldau.streams.sql.syntax.errors import SqlError

_LIST_SIZE_MAX = 999_999  # DuckDB's limit for max(x, n)


def translate_call(name: str, call: Call, columns: AggregateColumns) -> exp.Expr:
    """Add the aggregates for the field `name`, and return the expression for its value."""
    if call.name not in AGGREGATES:
        reason = f"a continuous query does not support the aggregate {call.name}: compute it from list(...)"
        raise SqlError(reason, call.at)
    if "quantile" in call.name and call.order:
        advice = "remove it; for DESC, use a negative fraction, as in quantile_disc(x, -0.2)"
        raise SqlError(f"ORDER BY inside {call.name}(...) is not supported: {advice}", call.at)
    result = AGGREGATES[call.name](AggregateCall(name, call, columns))
    kind = columns.translation.types[name]
    return result if columns.translation.type_of(result) == kind else formula(f"CAST(x AS {kind})", x=result)


def _from_list(call: AggregateCall) -> exp.Expr:
    """Translate an aggregate by collecting its values in a list, which DuckDB then aggregates."""
    for index in range(1, len(call.arguments)):
        call.constant(index)
    arguments = [call.values(), exp.Literal.string(call.function), *(option.copy() for option in call.arguments[1:])]
    return exp.Anonymous(this="list_aggregate", expressions=arguments)


def _null_if_empty(values: exp.Expr) -> exp.Expr:
    return formula("CASE WHEN len(x) > 0 THEN x END", x=values)


def _as_double(call: AggregateCall, value: exp.Expr) -> exp.Expr:
    return value if call.type_of(value) == DOUBLE else formula("CAST(x AS DOUBLE)", x=value)


def _count(call: AggregateCall) -> exp.Expr:
    """Translate SQL's `count`, with or without DISTINCT, to a DSL aggregate."""
    if call.is_distinct:
        return call.column(dsl.count_distinct(call.comparable(call.value)))
    counts_rows = not call.arguments or isinstance(call.value, exp.Literal)
    return call.column(dsl.count(None if counts_rows else call.input(call.value)))


def _sum(call: AggregateCall) -> exp.Expr:
    """Translate SQL's `sum` or `count_if` to a DSL aggregate."""
    if call.is_distinct:
        return _from_list(call)
    value = call.value if call.type_id in NUMBERS else formula("CAST(x AS BIGINT)", x=call.value)
    value = _as_double(call, value) if call.result_type == DOUBLE else value
    return call.column(dsl.sum(call.input(value), null_if_empty=True))


def _average(call: AggregateCall) -> exp.Expr:
    """Translate SQL's `avg` to a DSL aggregate."""
    if call.is_distinct or call.type_id not in NUMBERS:
        return _from_list(call)
    return call.column(dsl.mean(call.input(_as_double(call, call.value) if call.type_id in FLOATS else call.value)))


def _list_size(call: AggregateCall, index: int) -> int:
    """Return the validated `n` of a call such as `max(x, n)`, which is the argument at `index`."""
    if call.is_distinct:
        raise call.error(f"{call.function}(..., n) cannot have DISTINCT: use SELECT DISTINCT in a subquery")
    size = call.constant(index)
    if not isinstance(size, int) or not 1 <= size <= _LIST_SIZE_MAX:
        raise call.error(f"in {call.function}(..., n), n must be between 1 and {_LIST_SIZE_MAX}")
    return size


def _extreme(call: AggregateCall, *, is_highest: bool) -> exp.Expr:
    """Translate `min` or `max`, including the form that returns a list of n values."""
    value = call.value
    if len(call.arguments) > 1:
        return _null_if_empty(call.best(value, call.comparable(value), _list_size(call, 1), is_highest=is_highest))
    if call.type_id not in COMPARABLE:
        return formula("x[1]", x=call.best(value, call.comparable(value), is_highest=is_highest))
    of = call.input(value)
    aggregate = dsl.max(of, nan_is_largest=call.type_id in FLOATS) if is_highest else dsl.min(of)
    return call.column(aggregate, call.type_of(value))


def _at_extreme(call: AggregateCall, *, is_highest: bool, keeps_nulls: bool = False) -> exp.Expr:
    """Translate `arg_min` or `arg_max`, which return a value from the row with the lowest or highest rank."""
    value = call.value
    by = call.arguments[1]
    if call.order:  # ORDER BY breaks ties
        value = formula("CASE WHEN y IS NOT NULL THEN x END", x=boxed(value) if keeps_nulls else value, y=by)
        rank = call.sort_key([Ordering(by, is_highest, has_nulls_first=False), *call.order])
        is_highest = False
    else:
        value = boxed(value) if keeps_nulls else value
        rank = call.comparable(by)
    if len(call.arguments) > 2:
        return _null_if_empty(call.best(value, rank, _list_size(call, 2), is_highest=is_highest))
    return formula("x[1][1]" if keeps_nulls else "x[1]", x=call.best(value, rank, is_highest=is_highest))


def _in_order(call: AggregateCall, *, is_last: bool, keeps_nulls: bool = True) -> exp.Expr:
    """Translate `first`, `last` or `any_value`.

    Rows are ordered by the call's ORDER BY. The default is event time, or the value for rows without event time.
    """

    def picked(value: exp.Expr) -> exp.Expr:
        """Translate SQL's `first` or `last` of a value into an aggregate."""
        if call.has_event_time and not call.order:
            return call.column((dsl.last if is_last else dsl.first)(call.input(value)), call.type_of(value))
        order = call.order or [Ordering(call.value, is_descending=False, has_nulls_first=False)]
        return formula("x[1]", x=call.best(value, call.sort_key(order), is_highest=is_last))

    if not keeps_nulls:
        return picked(call.value)
    # The DSL's aggregates skip nulls, so a second aggregate records whether the chosen row's value was null. Wrapping
    # each value in a list would work too, but would need a Python object per record.
    return formula("CASE WHEN y THEN x END", x=picked(call.value), y=picked(formula("x IS NOT NULL", x=call.value)))


def _list(call: AggregateCall) -> exp.Expr:
    """Translate SQL's `list`, which keeps nulls, and is null for an empty group."""
    return _null_if_empty(call.values(with_nulls=True))


def _quantile_at(call: AggregateCall, fraction: float) -> exp.Expr:
    """Add the aggregates for one exact or approximate quantile, and return an expression for its value."""
    of = call.input(_as_double(call, call.value))
    if call.function != "approx_quantile":
        return call.column(dsl.quantile(of, fraction, nan_is_largest=True), DOUBLE)
    estimate = call.column(dsl.approx_quantile(of, fraction), DOUBLE)
    # Clamp the estimate to the range of the values, because it could otherwise overflow their type.
    low = call.column(dsl.min(of), DOUBLE)
    high = call.column(dsl.max(of), DOUBLE)
    return formula("CASE WHEN x < low THEN low WHEN x > high THEN high ELSE x END", x=estimate, low=low, high=high)


def _quantile(call: AggregateCall) -> exp.Expr:
    """Translate `median`, `quantile_cont` or `approx_quantile`, for one fraction or a list of them."""
    argument = call.constant(1) if len(call.arguments) > 1 else 0.5
    fractions = argument if isinstance(argument, list) else [argument]
    # Leave exact quantiles of DECIMAL and FLOAT to DuckDB, so that the rounding matches DuckDB's.
    types = NUMBERS if call.function == "approx_quantile" else NUMBERS - {"decimal", "float"}
    are_plain = bool(fractions) and all(isinstance(part, int | float | Decimal) and part >= 0 for part in fractions)
    if call.is_distinct or call.type_id not in types or not are_plain:
        return _from_list(call)
    results = [_quantile_at(call, float(fraction)) for fraction in fractions]
    if not isinstance(argument, list):
        return results[0]
    listed = exp.Anonymous(this="list_value", expressions=results)
    return formula("CASE WHEN x IS NOT NULL THEN y END", x=results[0], y=listed)


def _statistic(text: str, call: AggregateCall) -> exp.Expr:
    """Translate a variance, covariance or regression aggregate whose formula is `text`.

    An aggregate with two arguments takes y first, and ignores the rows in which either argument is null.
    """
    if call.is_distinct and len(call.arguments) == 1:
        return _from_list(call)
    if call.is_distinct:
        raise call.error(f"{call.function} cannot have DISTINCT: use SELECT DISTINCT in a subquery")
    y = _as_double(call, call.value)
    x = _as_double(call, call.arguments[-1])
    pair = x
    if len(call.arguments) > 1:
        complete = "CASE WHEN x IS NOT NULL AND y IS NOT NULL THEN {} END"
        x, y, pair = [formula(complete.format(part), x=x, y=y) for part in ("x", "y", "list_value(x, y)")]
    comoment = partial(dsl.accumulate, Comoment())
    terms: dict[str, tuple[Callable[..., dsl.Aggregate], exp.Expr]] = {
        "n": (dsl.count, x),
        "mean_x": (dsl.mean, x),
        "mean_y": (dsl.mean, y),
        "xx": (comoment, x),
        "yy": (comoment, y),
        "xy": (comoment, pair),
    }
    used = {column.name for column in parse(text).find_all(exp.Column)}
    operands = {
        term: call.column(function(call.input(value)), BIGINT if term == "n" else DOUBLE)
        for term, (function, value) in terms.items()
        if term in used
    }
    return formula(text, **operands)


def _composed(text: str, call: AggregateCall) -> exp.Expr:
    """Translate an aggregate that DuckDB defines as a macro over other aggregates.

    `text` is the macro's body, in which x and y stand for the arguments.
    """

    def translated(node: exp.Expr) -> exp.Expr:
        is_aggregate = isinstance(node, exp.Anonymous) and node.name in AGGREGATES
        return AGGREGATES[node.name](call.part(node)) if is_aggregate else node

    return formula(text, x=call.value, y=call.arguments[-1]).transform(translated)


_STATISTICS = {
    "var_samp variance": "CASE WHEN n > 1 THEN xx / (n - 1) END",
    "var_pop": "CASE WHEN n = 1 THEN 0 ELSE xx / n END",
    "stddev_samp stddev": "CASE WHEN n > 1 THEN sqrt(xx / (n - 1)) END",
    "stddev_pop": "CASE WHEN n = 1 THEN 0 ELSE sqrt(xx / n) END",
    "sem": "sqrt(xx) / n",
    "covar_samp": "CASE WHEN n > 1 THEN xy / (n - 1) END",
    "covar_pop": "xy / n",
    "corr": "xy / (sqrt(xx) * sqrt(yy))",
    "regr_count": "n",
    "regr_avgx": "mean_x",
    "regr_avgy": "mean_y",
    "regr_sxx": "CASE WHEN n = 1 THEN 0 ELSE xx END",
    "regr_syy": "CASE WHEN n = 1 THEN 0 ELSE yy END",
    "regr_sxy": "xy",
    "regr_slope": "xy / xx",
    "regr_intercept": "CASE WHEN NOT isnan(xy / xx) THEN mean_y - xy / xx * mean_x END",
    "regr_r2": "CASE WHEN n = 1 OR xx = 0 THEN NULL WHEN yy = 0 THEN 1 ELSE xy / xx * (xy / yy) END",
}

_FUNCTIONS: dict[str, Callable[[AggregateCall], exp.Expr]] = {
    "count count_star": _count,
    "approx_count_distinct": lambda call: call.column(dsl.approx_count_distinct(call.comparable(call.value))),
    "sum fsum kahan_sum sumkahan count_if countif": _sum,
    "avg mean favg": _average,
    "min bool_and": partial(_extreme, is_highest=False),
    "max bool_or": partial(_extreme, is_highest=True),
    "arg_min argmin min_by": partial(_at_extreme, is_highest=False),
    "arg_max argmax max_by": partial(_at_extreme, is_highest=True),
    "arg_min_null": partial(_at_extreme, is_highest=False, keeps_nulls=True),
    "arg_max_null": partial(_at_extreme, is_highest=True, keeps_nulls=True),
    "first arbitrary": partial(_in_order, is_last=False),
    "last": partial(_in_order, is_last=True),
    "any_value": partial(_in_order, is_last=False, keeps_nulls=False),
    "list array_agg": _list,
    "median quantile_cont approx_quantile": _quantile,
    "string_agg group_concat listagg quantile quantile_disc reservoir_quantile mode mad histogram": _from_list,
    "product bit_and bit_or bit_xor entropy skewness kurtosis kurtosis_pop": _from_list,
    "geomean geometric_mean": partial(_composed, "exp(avg(ln(x)))"),
    "weighted_avg wavg": partial(_composed, "sum(x * y) / sum(CASE WHEN x IS NULL THEN 0 ELSE y END)"),
    "json_group_array": partial(_composed, "to_json(list(x))"),
    **{names: partial(_statistic, text) for names, text in _STATISTICS.items()},
}
AGGREGATES = {name: translate for names, translate in _FUNCTIONS.items() for name in names.split()}
