"""Makes an annotated Python function callable from SQL."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import duckdb
from duckdb.func import FunctionNullHandling, PythonUDFType
from duckdb.sqltypes import HUGEINT

from moldau.streams.columnar.column_spans import shared_span
from moldau.streams.columnar.columns import to_cell, to_column
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.field_types import FieldType, field_type
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.values.catalog import is_built_in, reason_of
from moldau.streams.sql.values.conversions import carried_column, to_arrow
from moldau.streams.sql.values.types import sql_type

_TYPES = "int, float, str, bool, bytes, datetime, date, Decimal, UUID, an Enum, or a list or class of those"


def register_function(connection: duckdb.DuckDBPyConnection, name: str, function: Callable[..., Any]) -> None:
    """Register an annotated Python function with DuckDB. Raise SqlError if SQL cannot call it.

    If an argument is NULL and its annotation does not allow None, the result is NULL and the function is not called.
    """
    if not name.isidentifier():
        raise SqlError(f"{name!r} cannot be the name of a function: define it with def, and annotate its types")
    if is_built_in(name.lower()):
        raise SqlError(f"{name} is a built-in function: give yours another name")
    parameters, returned = _annotations(name, function)
    kinds = [_checked_type(f"the parameter {parameter} of {name}", hint) for parameter, hint in parameters.items()]
    result = _checked_type(f"the result of {name}", returned)
    required = [index for index, hint in enumerate(parameters.values()) if without_none(hint) == hint]

    def call(*arrays: Any) -> Any:
        """Call the function for each row of the Arrow arrays, and return the results as an Arrow array."""
        columns = [
            kind.from_cells(carried_column(array, kind).to_list()) for kind, array in zip(kinds, arrays, strict=True)
        ]
        rows = zip(*columns, strict=True)
        with shared_span():
            values = [None if any(row[index] is None for index in required) else function(*row) for row in rows]
        try:
            cells = [to_cell(result, value) for value in values] if result.is_exact else values
        except ValueError as error:
            raise TypeError(f"the result of {name} {error}") from None
        return to_arrow(to_column("result", result, cells))

    # DuckDB takes the number of arguments from the signature.
    call.__signature__ = inspect.Signature(  # type: ignore[attr-defined]
        [inspect.Parameter(parameter, inspect.Parameter.POSITIONAL_OR_KEYWORD) for parameter in parameters]
    )
    try:
        connection.create_function(
            name.lower(),
            call,
            # Integer parameters are declared as HUGEINT, so that they also accept the result of sum().
            [HUGEINT if kind is FieldType.INT else sql_type(kind) for kind in kinds],
            sql_type(result),
            type=PythonUDFType.ARROW,
            null_handling=FunctionNullHandling.SPECIAL,
        )
    except duckdb.Error as error:
        raise SqlError(f"the function {name} cannot be created: {reason_of(error)}") from None


def parameter_types(name: str, function: Callable[..., Any]) -> list[str]:
    """Return a description of each parameter's type.

    The descriptions become part of the hash that detects edits of the function. That hash would otherwise miss a
    changed annotation.
    """
    hints = _annotations(name, function)[0].values()
    return [f"{field_type(hint).value}{'' if without_none(hint) == hint else ' or null'}" for hint in hints]


def _annotations(name: str, function: Callable[..., Any]) -> tuple[dict[str, Any], Any]:
    """Return the annotations of a function's positional parameters, and its return annotation."""
    if inspect.iscoroutinefunction(function):
        raise SqlError(f"{name} is async, so SQL cannot call it: pass it to map() in a Python program")
    try:
        signature = inspect.signature(function, eval_str=True)
    except (TypeError, ValueError, NameError, AttributeError) as error:
        raise SqlError(f"the annotations of {name} cannot be read ({error}): wrap it in a function") from None
    parameters = {}
    for parameter in signature.parameters.values():
        if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            parameters[parameter.name] = parameter.annotation
        elif parameter.default is parameter.empty:
            raise SqlError(f"SQL cannot pass the parameter {parameter.name} of {name}: make it a plain positional one")
    if not parameters:
        raise SqlError(f"{name} needs a parameter, because its result must depend only on its arguments")
    return parameters, signature.return_annotation


def _checked_type(subject: str, annotation: Any) -> FieldType:
    """Return the field type of a parameter or result annotation. Raise SqlError if SQL cannot use it."""
    kind = field_type(annotation)
    if not kind.has_column or kind is FieldType.ANY:
        raise SqlError(f"{subject} must be annotated with {_TYPES}")
    return kind
