"""Builds, splits and matches binary columns without a Python object for each value.

`pack` writes a list of items as one value. An item is a byte string, optionally with some integers:

    the number of items (i32, big-endian) | for each item: its size, or -1 for null, and its integers | the items

The sizes are i32 and the integers are i64, both little-endian. The first byte is 0, unlike in JSON or a msgpack array.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, lru_cache, reduce
from itertools import accumulate, chain
from struct import Struct
from typing import Any, NamedTuple, cast

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.binary_views import Views, grouped_values, views_of
from moldau.streams.columnar.decompression import Octets
from moldau.streams.columnar.frames import QUERY_ROWS, constant_column, frame_of, take_columns
from moldau.streams.columnar.grouping import few_groups, find_groups
from moldau.streams.columnar.records import SPANS_MIN, Numbers, ValueSpans, arrow_column, load_kernels

Flags = npt.NDArray[np.bool_]
ByteStrings = Sequence[bytes | None] | ValueSpans
VIEWS_MIN = 256  # Fewer values than this are converted faster as Python objects than as Arrow's views.
_NULL = pl.Series([None], dtype=pl.Binary)
_VIEWED_BYTES_MAX = (1 << 31) - 1  # the largest buffer that Arrow's views can address


class Lists(NamedTuple):
    """Lists of byte strings. `items` has the items of all lists in order, and `numbers` has a row for each item."""

    lengths: Numbers
    items: pl.Series
    numbers: Numbers

    @property
    def owners(self) -> Numbers:
        """For each item, the index of its list."""
        return np.arange(len(self.lengths)).repeat(self.lengths)


def binary(values: Sequence[bytes | None]) -> pl.Series:
    return pl.Series(values, dtype=pl.Binary)


def single(value: bytes) -> pl.Series:
    """Return a column with one constant, to compare or concatenate it with each value of another column."""
    return constant_column(name="", value=value, dtype=pl.Binary, count=1)


def nulls(size: int) -> pl.Series:
    return _NULL.new_from_index(0, size)


def taken(column: pl.Series, at: Numbers) -> pl.Series:
    """Return the values of a binary column at the given indexes. The index -1 gives null."""
    if len(at) and at[at.argmin()] < 0:
        if len(at) >= QUERY_ROWS and len(column):
            import pyarrow as pa

            return column.rechunk()[arrow_column(pa.uint32(), at >= 0, np.maximum(at, 0).astype(np.uint32))]
        column = pl.concat([_NULL, column])
        at = at + 1
    return take_columns([column], at)[0]


def replaced(spans: ValueSpans, at: Numbers, values: ValueSpans) -> ValueSpans:
    """Return a copy of `spans` that has other values at the given indexes."""
    begins = spans.begins.copy()
    sizes = spans.sizes.copy()
    begins[at] = values.begins + len(spans.data)
    sizes[at] = values.sizes
    return ValueSpans(np.concatenate([spans.data, values.data]), begins, sizes)


def are_null(column: pl.Series) -> Flags:
    if not column.null_count():
        return np.zeros(len(column), np.bool_)
    if len(column) < QUERY_ROWS:
        return np.array([value is None for value in column.to_list()], np.bool_)
    return column.is_null().to_numpy()


def are_true(flags: pl.Series) -> Flags:
    """Convert a boolean column to an array, in which null is false."""
    if not flags.null_count():
        return flags.to_numpy()
    if len(flags) < QUERY_ROWS:  # `fill_null` plans a query, which is slow for few rows
        return np.array(flags.to_list(), np.bool_)
    return flags.fill_null(False).to_numpy()


def first_indexes(*columns: pl.Series | Numbers) -> Numbers:
    """Return, for each row of the columns, the index of the first equal row. Null equals null."""
    firsts, numbers = numbered(*columns)
    return firsts[numbers]


def numbered(*columns: pl.Series | Numbers) -> tuple[Numbers, Numbers]:
    """Group equal rows, and number the groups. Return each group's first row index, and each row's group number."""
    if groups := few_groups(columns):
        return groups
    values = [column for column in columns if isinstance(column, pl.Series) and column.dtype == pl.Binary]
    if not values or len(values[0]) < VIEWS_MIN or (kernels := load_kernels("span_kernels")) is None:
        return find_groups(frame_of([pl.Series(str(at), cells) for at, cells in enumerate(columns)]))
    others = [column for column in columns if not isinstance(column, pl.Series) or column.dtype != pl.Binary]
    return grouped_values(_codes(others, len(values[0])), values, kernels)


def _codes(columns: Sequence[pl.Series | Numbers], count: int) -> Numbers:
    """Return a number for each row, which is equal exactly for equal rows."""
    if not columns:
        return np.zeros(count, np.int64)
    if len(columns) == 1 and (numbers := np.array(columns[0])).dtype == np.int64:
        return numbers
    return numbered(*columns)[1]


def last_indexes(*columns: pl.Series | Numbers) -> Numbers:
    """Return the index of the last occurrence of each distinct row, in the order of the first occurrences."""
    lasts, numbers = numbered(*columns)
    if len(lasts) < len(numbers):
        np.maximum.at(lasts, numbers, np.arange(len(numbers)))
    return lasts


def spans_of(column: pl.Series, prefix: bytes = b"", suffix: bytes = b"") -> ValueSpans:
    """Copy the values of a binary column into one buffer, in order.

    The `prefix` becomes a part of each value, and then no value may be null. The `suffix` lies between the values.
    """
    if len(column) < VIEWS_MIN or (kernels := load_kernels("span_kernels")) is None:
        values = column.to_list()
        if not prefix and not suffix:
            return spans_of_list(values)
        data, begins, sizes = spans_of_list([prefix + (value or b"") + suffix for value in values])
        return ValueSpans(data, begins, np.where(are_null(column), -1, sizes - len(suffix)))
    views = views_of(column)
    sizes = views.sizes
    data = np.empty(int(sizes.sum()) + column.null_count() + len(sizes) * (len(prefix) + len(suffix)), np.uint8)
    begins = np.empty(len(sizes), np.int64)
    kernels.write_affixes(sizes, prefix, suffix, data, begins)
    kernels.scatter_views(*views, data, begins + len(prefix) if prefix else begins)
    return ValueSpans(data, begins, sizes + len(prefix) if prefix else sizes)


def source_of(column: pl.Series) -> ValueSpans | Views:
    """Return a binary column in a form that `zipped` can copy from. A large column is not copied for this."""
    return views_of(column) if len(column) >= VIEWS_MIN and load_kernels("span_kernels") else spans_of(column)


def _scatter(values: ValueSpans | Views, target: Octets, places: Numbers) -> None:
    """Copy each value to its place in `target`."""
    if isinstance(values, Views):
        cast(Any, load_kernels("span_kernels")).scatter_views(*values, target, places)
    elif len(places) >= SPANS_MIN and (kernels := load_kernels()) is not None:
        kernels.scatter(*values, target, places)
    else:
        view = target.data
        for place, value in zip(places.tolist(), values.to_list(), strict=True):
            if value:
                view[place : place + len(value)] = value


def as_spans(values: ByteStrings) -> ValueSpans:
    return values if isinstance(values, ValueSpans) else spans_of(binary(values))


def as_list(values: ByteStrings) -> Sequence[bytes | None]:
    return column_of(values).to_list() if isinstance(values, ValueSpans) else values


def count_of(values: ByteStrings) -> int:
    return len(values.sizes if isinstance(values, ValueSpans) else values)


def spans_of_list(values: Sequence[bytes | None]) -> ValueSpans:
    """Copy the values of a list into one buffer, without gaps."""
    sizes = np.array([-1 if value is None else len(value) for value in values], np.int64)
    return _adjacent(np.frombuffer(bytearray().join(filter(None, values)), np.uint8), sizes)


def lines_of(column: pl.Series) -> ValueSpans:
    """Copy the values of a binary column into a buffer for the JSON kernels, with a line feed after each value."""
    return spans_of(column, suffix=b"\n")


def _adjacent(data: npt.NDArray[Any], sizes: Numbers) -> ValueSpans:
    """Return the spans of values that follow each other in the bytes of an array."""
    used = np.maximum(sizes, 0)
    return ValueSpans(data.reshape(-1).view(np.uint8), used.cumsum() - used, sizes)


def fixed_size(numbers: npt.NDArray[Any]) -> ValueSpans:
    """Return the bytes of each item of an array."""
    begins = np.arange(0, numbers.nbytes, numbers.itemsize)
    return ValueSpans(numbers.reshape(-1).view(np.uint8), begins, np.full(len(numbers), numbers.itemsize))


def zipped(*parts: ValueSpans | Views, target: Octets | None = None) -> ValueSpans:
    """Concatenate the values that have the same index, into a new buffer or into `target`. Null counts as empty."""
    used = [np.maximum(part.sizes, 0) for part in parts]
    sizes = reduce(np.add, used)
    result = ValueSpans(np.empty(sizes.sum(), np.uint8) if target is None else target, sizes.cumsum() - sizes, sizes)
    for part, places in zip(parts, accumulate(used[:-1], initial=result.begins), strict=True):
        _scatter(part, result.data, places)
    return result


def column_of(spans: ValueSpans) -> pl.Series:
    """Return the values as a binary column. It may share their buffer, which must not change."""
    data, begins, sizes = spans
    if len(sizes) < VIEWS_MIN or len(data) > _VIEWED_BYTES_MAX or (kernels := load_kernels("span_kernels")) is None:
        return binary(spans.to_list())
    import pyarrow as pa

    views = np.zeros((len(sizes), 4), np.uint32)
    kernels.write_views(data, begins, sizes, views, views.view(np.uint8).ravel())
    return arrow_column(pa.binary_view(), sizes >= 0, views, data)


def pack(lengths: Numbers, items: pl.Series, *numbers: Numbers) -> ValueSpans:
    """Encode lists that have the given lengths. Each of `numbers` has an integer per item. An empty list gives null."""
    source = source_of(items)
    sizes = source.sizes
    heads = np.empty(len(sizes), _head(len(numbers)))
    heads["size"] = sizes
    for at, column in enumerate(numbers):
        heads["numbers"][:, at] = column
    fronts = zipped(fixed_size(lengths.astype(">i4")), _adjacent(heads, lengths * heads.itemsize))
    bounds = np.concatenate([[0], np.maximum(sizes, 0).cumsum()])
    stops = lengths.cumsum()
    starts = bounds[stops - lengths]
    data = np.empty(len(fronts.data) + bounds[-1], np.uint8)
    packed = ValueSpans(data, fronts.begins + starts, fronts.sizes + bounds[stops] - starts)
    _scatter(source, data, bounds[:-1] + (fronts.begins + fronts.sizes).repeat(lengths))
    _scatter(fronts, data, packed.begins)
    packed.sizes[lengths == 0] = -1
    return packed


def unpack(packed: ValueSpans, width: int = 0) -> Lists:
    """Decode the output of `pack`, with `width` integers per item. Null and an empty value give an empty list."""
    data, begins, sizes = packed
    head = _head(width)
    lengths = np.zeros(len(sizes), np.int64)
    lengths[sizes > 0] = ValueSpans(data, begins, np.minimum(sizes, 4)).concatenated()[0].view(">i4")
    heads = ValueSpans(data, begins + 4, lengths * head.itemsize).concatenated()[0].view(head)
    sizes = heads["size"].astype(np.int64)
    bounds = np.concatenate([[0], np.maximum(sizes, 0).cumsum()])
    shifts = begins + 4 + lengths * head.itemsize - bounds[lengths.cumsum() - lengths]
    return Lists(lengths, column_of(ValueSpans(data, bounds[:-1] + shifts.repeat(lengths), sizes)), heads["numbers"])


def pack_one(items: Sequence[bytes | None]) -> bytes:
    """Encode one non-empty list without integers, as `pack` does."""
    sizes = _sizes(len(items)).pack(*[-1 if item is None else len(item) for item in items])
    return len(items).to_bytes(4) + sizes + b"".join(filter(None, items))


def unpack_one(packed: bytes) -> list[bytes | None]:
    """Decode the output of `pack_one`."""
    sizes = _sizes(int.from_bytes(packed[:4]))
    items: list[bytes | None] = []
    begin = 4 + sizes.size
    for size in sizes.unpack_from(packed, 4):
        if size < 0:
            items.append(None)
        else:
            items.append(packed[begin : begin + size])
            begin += size
    return items


@lru_cache(16)
def _sizes(count: int) -> Struct:
    return Struct(f"<{count}i")


def first_bytes(spans: ValueSpans) -> Numbers:
    """Return the first byte of each value. A null or empty value gives 0."""
    firsts = np.zeros(len(spans.sizes), np.int64)
    firsts[spans.sizes > 0] = spans.data[spans.begins[spans.sizes > 0]]
    return firsts


def unpack_any(spans: ValueSpans, convert: Callable[[Any], Sequence[bytes | None]]) -> Lists:
    """Decode the output of `pack`. `convert` turns a value in another format into its list."""
    if len(others := first_bytes(spans).nonzero()[0]):
        lists = list(map(convert, spans.taken(others).to_list()))
        spans = replaced(spans, others, pack(np.array(list(map(len, lists))), binary(list(chain(*lists)))))
    return unpack(spans)


@cache
def _head(width: int) -> np.dtype[Any]:
    return np.dtype([("size", "<i4"), ("numbers", "<i8", (width,))])
