"""Builds columns from the output of the Avro and Protobuf kernels."""

from __future__ import annotations

from typing import Any, NamedTuple, cast

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.decompression import Octets
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, arrow_column


class Unusual(Exception):
    """A schema or a value needs the full decoder, which may also find it invalid."""


class Cells(NamedTuple):
    """One field of all records. For a kernel, each array has a row for each field. Absent values must be zero."""

    numbers: Numbers  # an integer, the bits of a float, a decimal's digits, or where a string starts
    lengths: Numbers  # the length of a string, or the scale of a decimal
    present: npt.NDArray[np.bool_]

    @classmethod
    def empty(cls, fields: int, records: int) -> Cells:
        shape = fields, records
        return cls(np.zeros(shape, np.int64), np.zeros(shape, np.int64), np.zeros(shape, np.bool_))

    def of(self, field: int) -> Cells:
        return Cells(self.numbers[field], self.lengths[field], self.present[field])

    def to_column(self, dtype: Any, data: Octets, constants: Octets | None = None) -> pl.Series:
        """Build a column of a polars type. Strings are in `data`, or in `constants` if their start is negative.

        Raise Unusual if a decimal may not fit.
        """
        import pyarrow as pa

        if dtype in (pl.String, pl.Binary):
            texts = np.empty(int(self.lengths.sum()), np.uint8)
            ends = np.zeros(len(self.numbers) + 1, np.int64)
            gather = cast(Any, load_kernels("avro_kernels")).gather
            gather(data, data if constants is None else constants, self.numbers, self.lengths, texts, ends)
            arrow_type = pa.large_string() if dtype == pl.String else pa.large_binary()
            return arrow_column(arrow_type, self.present, ends, texts)
        if dtype == pl.Decimal:
            return self._decimals(dtype)
        column = arrow_column(pa.float64() if dtype == pl.Float64 else pa.int64(), self.present, self.numbers)
        return column if column.dtype == dtype else column.cast(dtype)

    def _decimals(self, dtype: pl.Decimal) -> pl.Series:
        import pyarrow as pa

        scale = int(self.lengths.max(initial=0))
        shifts = scale - self.lengths
        largest = np.abs(self.numbers * 10.0**shifts).max(initial=0)
        if scale > dtype.scale or largest >= 10.0 ** min(18, dtype.precision - dtype.scale + scale - 1):
            raise Unusual
        digits = self.numbers * 10**shifts
        words = np.column_stack([digits, digits >> 63])  # Arrow has 128 bits.
        return arrow_column(pa.decimal128(dtype.precision, scale), self.present, words).cast(dtype)
