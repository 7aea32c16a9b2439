"""Describes the tables that can be queried, and the queries.

If a table's rows do not contain their key, the table gets the column `_key`. For a table that is read directly from a
topic, `_key` is the record key as text. A query may compare such keys as text or as numbers.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from moldau.serialization.changes.column_values import load_json
from moldau.serialization.changes.payloads import UNREADABLE
from moldau.streams.columnar.keys import group_key
from moldau.streams.columnar.row_formats import row_format
from moldau.streams.columnar.serde import key_of
from moldau.streams.dsl.direct_views import DirectView, DirectViewNode
from moldau.streams.dsl.key_types import has_number_keys
from moldau.streams.dsl.operator_traits import QueriedResults, QueriedRows, QueriedState
from moldau.streams.dsl.plan import ExecutionPlan, OperatorPlan, TablePlan
from moldau.streams.dsl.topology import Grouping
from moldau.streams.dsl.values.schema import FieldType, ValueType

Row = dict[str, Any]
KEY_COLUMN = "_key"  # holds the key if a table's rows do not contain it
NUMBER = re.compile(r"-?\d+(\.\d+)?([eE][-+]?\d{1,4})?")

_TEXT_IN_JSON = (datetime, date, Decimal, bytes)


class Windowing(Enum):
    NONE = 0
    FIXED = 1  # all keys have the same windows
    DYNAMIC = 2  # sessions and sliding windows


@dataclass(frozen=True, slots=True)
class RowQuery:
    """A query for the rows of one `key`, or of the keys with `start <= key < stop`.

    The rows are ordered by the column `by`, or else by key. At most `first` rows are returned.

    `window` is the start time of a single window to select. `since` and `until` select the windows that start in
    `[since, until)`. Sessions and sliding windows need only overlap that range.
    """

    key: Sequence[Any] = ()
    start: Sequence[Any] = ()
    stop: Sequence[Any] = ()
    window: int | None = None
    since: int | None = None
    until: int | None = None
    by: str = ""
    first: int = 100
    ascending: bool = False
    compare: str = ""  # how to compare record keys: "numbers", "text", or "" to choose automatically

    @property
    def has_times(self) -> bool:
        return self.since is not None or self.until is not None

    def selects(self, start: int, last: int) -> bool:
        """Return whether the query selects the window that begins at `start`.

        The window is in the query's time range if `last >= since` and `start < until`.
        """
        is_between = (self.since is None or last >= self.since) and (self.until is None or start < self.until)
        return is_between and self.window in (None, start)


class QueriedTable(NamedTuple):
    """Describes a table that can be queried.

    The table is partitioned like `topic`. With `is_by_key`, a row's partition can be computed from its key. `keys` has
    the types of the key's fields. `key_columns` is empty if the key is in KEY_COLUMN.
    """

    name: str
    changelog: str
    topic: str
    is_by_key: bool
    keys: list[FieldType]
    key_columns: list[str]
    columns: Mapping[str, FieldType]
    windowing: Windowing = Windowing.NONE
    has_nulls: bool = False  # whether null is a valid group key
    hides_key: bool = False  # if true, KEY_COLUMN is returned only for a query that has a `start`
    keep_ms: int | None = None  # how long windows are kept, counted back from the newest window
    has_number_keys: bool = False  # whether the table's record keys are compared as numbers by default

    @property
    def has_record_keys(self) -> bool:
        """Whether the table's keys are plain record keys, shown as text, rather than typed columns."""
        return not self.key_columns and self.keys == [FieldType.STR]

    def with_comparison(self, query: RowQuery) -> RowQuery:
        """Return the query, adjusted if the table's record keys are to be compared as numbers.

        In that case, `compare` is set, and the bounds are converted to record keys.
        """
        if not self.has_record_keys:
            return replace(query, compare="")
        has_numbers = any(isinstance(part, int | float | Decimal) for part in (*query.start, *query.stop))
        if query.compare or not (has_numbers or self.has_number_keys):
            return query
        start, stop = (bound and (key_of(bound).decode(),) for bound in (query.start, query.stop))
        return replace(query, start=start, stop=stop, compare="numbers")

    def kept_windows(self, starts: Iterable[int]) -> list[int]:
        """Sort the start times of windows. Leave out windows so old that some partitions may have deleted them."""
        windows = sorted(set(starts))
        return windows if self.keep_ms is None else [start for start in windows if start >= windows[-1] - self.keep_ms]

    def returned(self, query: RowQuery, rows: list[Row]) -> list[Row]:
        """Return the rows as the user sees them. A hidden key column is kept only if the query has a `start`."""
        if not self.hides_key or query.start:
            return rows
        return [{name: value for name, value in row.items() if name != KEY_COLUMN} for row in rows]

    def key_order(self, values: Sequence[Any], compare: str = "") -> tuple[Any, ...]:
        """Return a sort key for a table's key, or for its first fields. Null sorts first, and NaN last."""
        if compare == "numbers" and values:
            return _number_order(values[0])
        parts = map(comparable, values, self.keys)
        return tuple(map(_part_order, parts))

    def record_key(self, values: Sequence[Any]) -> bytes:
        return group_key(values, nulls=self.has_nulls)

    def key_in(self, row: Row, compare: str) -> tuple[Any, ...]:
        """Return the value by which a row is sorted when rows are ordered by key."""
        if self.key_columns:
            return self.key_order([row[name] for name in self.key_columns])
        return self.key_order(row[KEY_COLUMN] if len(self.keys) > 1 else [row[KEY_COLUMN]], compare)


def _part_order(part: Any) -> tuple[Any, ...]:
    """Return the sort key of one field of a key. Null sorts first, and NaN last."""
    if part is None:
        return (0,)
    return (1, part) if part == part else (2,)


def _number_order(key: str) -> tuple[Any, ...]:
    """Return the parts of a record key in a form that can be compared, with numbers before text."""
    parts = [key] if key else []
    if key.startswith("["):
        with suppress(*UNREADABLE):
            parts = list(map(str, load_json(key)))
    return tuple((0, Decimal(part)) if NUMBER.fullmatch(part) else (1, part) for part in parts)


def typed(value: Any, kind: FieldType | None) -> Any:
    """Restore the type of a value that another process may have sent as a JSON string."""
    if isinstance(value, str) and kind is not None and kind.stored in _TEXT_IN_JSON:
        with suppress(msgspec.ValidationError):
            return msgspec.convert(value, kind.stored)
    return value


def comparable(value: Any, kind: FieldType | None) -> Any:
    return msgspec.to_builtins(value) if isinstance(value, Enum | UUID) else typed(value, kind)


def queried_tables(plan: ExecutionPlan) -> dict[str, QueriedTable]:
    tables = [
        _grouped_table(table, table.repartition or table.source, table.what.group, table.step.value.schema)
        for table in plan.tables.values()
    ]
    tables += filter(None, map(_operator_table, plan.operators.values()))
    by_name = {table.name: table for table in tables}
    views = plan.direct_views.items()
    return by_name | {name: _direct_table(plan.app, name, view, by_name[view.table.label]) for name, view in views}


def _direct_table(app: str, name: str, view: DirectView, groups: QueriedTable) -> QueriedTable:
    """Describe a direct view. It has the partitions of its aggregation, `groups`."""
    assert isinstance(view.step.what, DirectViewNode)
    names = column_names(view.step.value)
    columns = {names[field]: kind for field, kind in view.step.value.schema.items()}
    key = [names[field] for field in view.step.what.key_fields]
    return groups._replace(
        name=name,
        changelog=f"{app}-{name}-changelog",  # There is no such topic, but both forms of a view need the same ACL.
        keys=[columns[column] for column in key] or [FieldType.STR],
        key_columns=key,
        columns=columns,
        has_nulls=bool(key),
        hides_key=not key and KEY_COLUMN not in columns,
    )


def _grouped_table(
    plan: TablePlan | OperatorPlan, topic: str, group: Grouping, columns: Mapping[str, FieldType]
) -> QueriedTable:
    """Describe an aggregation, whichever engine computes it."""
    fixed = Windowing.NONE if group.window is None else Windowing.FIXED
    windowing = Windowing.DYNAMIC if group.has_dynamic_windows else fixed
    place = (plan.what.name, plan.changelog, topic, bool(plan.repartition))
    kinds = group.kinds
    return QueriedTable(*place, list(kinds.values()), list(kinds), {**columns, **kinds}, windowing, group.has_nulls)


def _operator_table(plan: OperatorPlan) -> QueriedTable | None:
    """Describe an operator's state as a table for queries. Return None if it cannot be queried."""
    what = plan.what
    names = column_names(plan.step.value)
    columns = {names[name]: kind for name, kind in plan.step.value.schema.items()}
    if isinstance(queried := what.queried_as, QueriedResults):
        return _results_table(plan, queried, columns, [names[name] for name in queried.key_fields])
    if what.own_aggregation:
        return _grouped_table(plan, plan.repartition, what.own_aggregation.group, columns)
    place = what.name, plan.changelog, plan.repartition, True
    if (form := row_format(plan.step.value.type)) is not None:
        columns = {column: kind for column, kind in columns.items() if column in form.decoded}
    if isinstance(queried, QueriedRows) and plan.step.is_table:
        return QueriedTable(*place, [FieldType.STR], [], columns, has_number_keys=has_number_keys(plan.step))
    return QueriedTable(*place, list(queried.kinds), [], {}) if isinstance(queried, QueriedState) else None


def column_names(value: ValueType) -> dict[str, str]:
    """Return the name that each field has in queries."""
    form = row_format(value.type)
    return dict(zip(value.schema, value.schema if form is None else form.attributes, strict=True))


def _results_table(
    plan: OperatorPlan, results: QueriedResults, columns: Mapping[str, FieldType], key: list[str]
) -> QueriedTable:
    """Describe the table in which `materialize` or `keep_recent` stores results."""
    return QueriedTable(
        plan.what.name,
        plan.changelog,
        topic=plan.repartition,
        is_by_key=results.is_by_key,
        keys=[columns[name] for name in key] or [FieldType.STR],
        key_columns=key,
        columns=columns,
        windowing=Windowing.NONE if results.keep_ms is None else Windowing.FIXED,
        has_nulls=bool(key),
        hides_key=not key and KEY_COLUMN not in columns,
        keep_ms=results.keep_ms,
    )
