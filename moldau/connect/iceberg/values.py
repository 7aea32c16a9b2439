"""Converts values to the type of a table's column, without rounding or truncating any."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import pyarrow as pa
import pyarrow.compute as pc

from moldau.connect.columnar.arrays import plain_column
from moldau.connect.columnar.column_types import is_double
from moldau.connect.columnar.values import UNWRITABLE, plain_json
from moldau.connect.json_numbers import NON_FINITE
from moldau.connect.parsing.timestamps import EPOCH_SECONDS
from moldau.connect.transforms.data import parsed

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECONDS = range(-62_135_596_800_000, 253_402_300_800_000)  # the years 1 to 9999
_NANOSECONDS = re.compile(r"([.,]\d{6})0*[1-9]\d*")  # `fromisoformat` would drop the digits after the group.
_LOSSLESS_CASTS = {  # Arrow raises an error if one of these casts would change a value.
    (pa.string(), pa.large_string()),
    (pa.binary(), pa.large_binary()),
    (pa.int64(), pa.int32()),
    (pa.int64(), pa.float64()),
}


class Unfit(ValueError):
    """A column cannot hold a value."""


class UnfitPart(NamedTuple):
    """The part of a nested value that does not fit. `field` is its column, or None if it has none."""

    path: tuple[str, ...]
    value: Any
    field: pa.Field | None


def fitted_column(values: Sequence[Any], field: pa.Field) -> tuple[pa.Array, list[int]]:
    """Return the values as an array of the field's type, and the indexes of those that do not fit and became null."""
    if column := plain_column(values):
        with suppress(ValueError):
            return cast_array(column.array, field), []
    return fitted_one_by_one(values, field)


def fitted_one_by_one(values: Sequence[Any], field: pa.Field) -> tuple[pa.Array, list[int]]:
    """Return the same as `fitted_column`, for values of any types."""
    fitted = []
    unfit = []
    for index, value in enumerate(values):
        try:
            fitted.append(_fitted(value, field))
        except UNWRITABLE:
            fitted.append(None)
            unfit.append(index)
    return pa.array(fitted, field.type), unfit


def unfit_part(path: tuple[str, ...], value: Any, field: pa.Field | None) -> UnfitPart:
    """Return the innermost part of an unfit value that causes the problem, such as the price of an order's item."""
    value = parsed(value)
    for name, item, child in _parts(value, field.type) if field else ():
        if not _fits(item, child):
            return unfit_part((*path, name), item, child)
    return UnfitPart(path, value, field)


def _parts(value: Any, target: pa.DataType) -> list[tuple[str, Any, pa.Field | None]]:
    """Return the name, value and column of each field of an object, or of each item of a list."""
    if isinstance(value, dict) and pa.types.is_struct(target):
        children = {child.name: child for child in target}
        return [(str(name), value.get(name), children.get(name)) for name in children | value]
    if isinstance(value, list | tuple) and pa.types.is_large_list(target):
        return [("element", item, target.value_field) for item in value]
    return []


def _fits(value: Any, field: pa.Field | None) -> bool:
    if field is None:
        return is_empty(value)
    try:
        _fitted(value, field)
    except UNWRITABLE:
        return False
    return True


def without_nanoseconds(value: Any) -> Any:
    """Return ISO 8601 text with at most microseconds, which are the finest unit of a table. Other values stay."""
    return _NANOSECONDS.sub(r"\1", value, count=1) if type(value) is str else value


def is_in_seconds(value: Any) -> bool:
    """Return whether a value for a timestamp column looks like seconds since 1970, instead of milliseconds."""
    return type(value) is int and value in EPOCH_SECONDS


def is_empty(value: Any) -> bool:
    """Return whether a value consists only of nulls, lists and objects. It then has no type, and needs no column."""
    pending = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict | list):
            pending += item.values() if isinstance(item, dict) else item
        elif item is not None:
            return False
    return True


def cast_array(array: pa.Array, field: pa.Field) -> pa.Array:
    """Convert a whole array. Raise ValueError if its values have to be examined separately."""
    target = field.type
    if array.null_count and not field.nullable:
        raise Unfit
    if pa.types.is_null(array.type):
        return pa.nulls(len(array), target)
    if pa.types.is_struct(array.type) and pa.types.is_struct(target):
        present = {child.name: array.field(index) for index, child in enumerate(array.type)}
        children = [cast_array(present.pop(child.name, pa.nulls(len(array))), child) for child in target]
        if any(child.null_count < len(child) for child in present.values()):
            raise Unfit
        return pa.StructArray.from_arrays(children, fields=list(target), mask=array.is_null())
    if pa.types.is_list(array.type) and pa.types.is_large_list(target):
        items = cast_array(array.values, target.value_field)
        return pa.LargeListArray.from_arrays(array.offsets.cast(pa.int64()), items, target, mask=array.is_null())
    if array.type == target or (array.type, target) in _LOSSLESS_CASTS:
        return array.cast(target)
    if array.type == pa.int64() and pa.types.is_timestamp(target) and _are_milliseconds(array):
        return array.cast(pa.timestamp("ms", target.tz)).cast(target)
    raise Unfit


def _are_milliseconds(array: pa.Array) -> bool:
    """Return whether the range of the numbers shows that all of them are valid as milliseconds since 1970."""
    lowest, highest = pc.min_max(array).as_py().values()
    if lowest is None:
        return False
    may_be_seconds = lowest < EPOCH_SECONDS.stop and highest >= EPOCH_SECONDS.start
    return lowest in _MILLISECONDS and highest in _MILLISECONDS and not may_be_seconds


def _fitted(value: Any, field: pa.Field) -> Any:
    """Return a value in the form that Arrow needs for the field. Raise one of UNWRITABLE if it does not fit."""
    target = field.type
    value = parsed(value)
    if value is None:
        if not field.nullable:
            raise Unfit
        return None
    if pa.types.is_large_string(target):
        return _text(value)
    if isinstance(value, dict) and pa.types.is_struct(target):
        row = {child.name: _fitted(value.get(child.name), child) for child in target}
        if not all(is_empty(value[name]) for name in value.keys() - row.keys()):
            raise Unfit
        return row
    if isinstance(value, dict) and pa.types.is_map(target):
        return [(_fitted(key, target.key_field), _fitted(item, target.item_field)) for key, item in value.items()]
    if isinstance(value, list | tuple) and pa.types.is_large_list(target):
        return [_fitted(item, target.value_field) for item in value]
    if pa.types.is_temporal(target):
        return _time(value, target)
    if type(value) in (int, float, Decimal):
        return _number(value, target)
    return _other_scalar(value, target)


def _other_scalar(value: Any, target: pa.DataType) -> Any:
    """Convert the name of a non-finite float, a UUID, bytes or a boolean. Raise one of UNWRITABLE for anything else."""
    if type(value) is str and pa.types.is_floating(target) and value in NON_FINITE:
        return NON_FINITE[value]
    if target == pa.uuid():
        return UUID(str(value)).bytes
    if type(value) is bytes and target in (pa.large_binary(), pa.binary(len(value))):
        return value
    if type(value) is bool and pa.types.is_boolean(target):
        return value
    raise Unfit


def _text(value: Any) -> bytes:
    """Return any value as UTF-8 text. Values other than strings get their JSON form, without quotes around it."""
    return value.encode() if isinstance(value, str) else plain_json(value).strip(b'"')


def _number(value: int | float | Decimal, target: pa.DataType) -> Any:
    if pa.types.is_integer(target):
        limit = 1 << (target.bit_width - 1)
        if -limit <= value < limit and int(value) == value:
            return int(value)
    elif pa.types.is_decimal(target):
        return pa.scalar(Decimal(str(value)), target).as_py()
    elif pa.types.is_floating(target) and (isinstance(value, float) or is_double(Decimal(value))):
        number = float(value)
        if pa.types.is_float64(target):
            return number
        stored = pa.scalar(number, target)
        # A 32-bit column keeps 0.1, because it prints the same digits.
        if math.isnan(number) or stored.as_py() == number or float(stored.cast(pa.string()).as_py()) == number:
            return number
    raise Unfit


def _time(value: Any, target: pa.DataType) -> date | time:
    """Convert a time, ISO 8601 text, or the milliseconds of a timestamp. A timestamp without a zone is in UTC."""
    kind: Any = time
    if pa.types.is_timestamp(target):
        kind = datetime
    elif pa.types.is_date(target):
        kind = date
    if type(value) is str and not _NANOSECONDS.search(value):
        value = kind.fromisoformat(value)
    elif type(value) is int and not is_in_seconds(value):
        value = _EPOCH + timedelta(milliseconds=value)
    if type(value) is not kind or (isinstance(value, time) and value.tzinfo):
        raise Unfit
    assert isinstance(value, date | time)
    return value.replace(tzinfo=value.tzinfo or UTC).astimezone(UTC) if isinstance(value, datetime) else value
