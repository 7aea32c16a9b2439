"""Stream processing over topics: filters, functions, windows, joins and tables, exactly once.

Start with `App`, and test a program with `TestDriver`. Importing this package loads no columnar library; running a
program does.

Example:
    The examples of this package assume that its names are imported, and use these definitions:

    >>> from datetime import timedelta
    >>> import msgspec
    >>> class Order(msgspec.Struct):
    ...     customer: str
    ...     cents: int
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from moldau.streams.errors import MissingExtra, StateMismatch, TableUnavailable, TaskFailed, require_streams_extra
from moldau.streams.sql.syntax.errors import SqlError, UnboundedStateWarning

if TYPE_CHECKING:
    from moldau.streams.app import App
    from moldau.streams.dsl.aggregates import (
        Accumulator,
        Aggregate,
        accumulate,
        approx_count_distinct,
        approx_quantile,
        bottom,
        collect,
        count,
        count_distinct,
        first,
        last,
        max,
        mean,
        min,
        quantile,
        sum,
        top,
    )
    from moldau.streams.dsl.over.frames import Frame
    from moldau.streams.dsl.over.functions import (
        SortKey,
        WindowFunction,
        ascending,
        dense_rank,
        descending,
        lag,
        lead,
        nth_value,
        rank,
        row_number,
        running,
    )
    from moldau.streams.dsl.processors import Context
    from moldau.streams.dsl.stateless import StreamRecord
    from moldau.streams.dsl.stream import Cogrouped, Grouped, SourceTable, Stream, Table
    from moldau.streams.dsl.table_lookups import GlobalTable
    from moldau.streams.dsl.values.column_functions import map_columns
    from moldau.streams.dsl.values.expressions import Expr, col, header, lit, record_key, record_timestamp, when
    from moldau.streams.dsl.windows import Tumbling, Window, calendar, hopping, session, sliding, tumbling
    from moldau.streams.testing import TestDriver

__all__ = [
    "Accumulator",
    "Aggregate",
    "App",
    "Cogrouped",
    "Context",
    "Expr",
    "Frame",
    "GlobalTable",
    "Grouped",
    "MissingExtra",
    "SortKey",
    "SourceTable",
    "SqlError",
    "StateMismatch",
    "Stream",
    "StreamRecord",
    "Table",
    "TableUnavailable",
    "TaskFailed",
    "TestDriver",
    "Tumbling",
    "UnboundedStateWarning",
    "Window",
    "WindowFunction",
    "accumulate",
    "approx_count_distinct",
    "approx_quantile",
    "ascending",
    "bottom",
    "calendar",
    "col",
    "collect",
    "count",
    "count_distinct",
    "dense_rank",
    "descending",
    "first",
    "header",
    "hopping",
    "lag",
    "last",
    "lead",
    "lit",
    "map_columns",
    "max",
    "mean",
    "min",
    "nth_value",
    "quantile",
    "rank",
    "record_key",
    "record_timestamp",
    "row_number",
    "running",
    "session",
    "sliding",
    "sum",
    "top",
    "tumbling",
    "when",
]

# Imported on first use, because SQL over stored records needs only the decoders of this package.
_DSL_MODULES = (
    "dsl.aggregates",
    "app",
    "dsl.over.frames",
    "dsl.over.functions",
    "dsl.processors",
    "dsl.stateless",
    "dsl.stream",
    "dsl.table_lookups",
    "dsl.values.column_functions",
    "dsl.values.expressions",
    "dsl.windows",
)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def __getattr__(name: str) -> Any:
    if name == "TestDriver":
        require_streams_extra()
        from moldau.streams.testing import TestDriver

        return TestDriver
    for module in _DSL_MODULES if name in __all__ else ():
        if name in (members := vars(import_module(f"{__name__}.{module}"))):
            return globals().setdefault(name, members[name])
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
