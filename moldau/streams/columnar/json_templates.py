"""Rewrites batches of similar JSON records without a Python object for each record. Needs Numba.

One record serves as a template, called the sample. Its field values are called cells. Another record matches if its
text equals the sample's text everywhere except in the cells.

This module does not report invalid records. The caller must decode the unmatched and invalid records one by one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

import msgspec
import numpy as np
import polars as pl

from moldau.serialization.changes.cell_rules import CellRule, Output
from moldau.serialization.changes.column_values import dump_json, load_json
from moldau.serialization.changes.payloads import UNREADABLE
from moldau.streams.columnar.binary import binary, column_of, spans_of, taken, zipped
from moldau.streams.columnar.projections.avro_plan import Path
from moldau.streams.columnar.records import Numbers, ValueSpans, load_kernels

_GROWTH_BYTES = 32  # The kernel makes a value at most this much longer.
_NAME = re.compile(rb'\s*[{,]\s*"[^"\\]*(?:\\.[^"\\]*)*"\s*:\s*')
_END = re.compile(rb"\s*}")
_STEP = np.dtype([(name, np.int64) for name in ("text_size", "cell", "skip", *CellRule._fields)])
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class Matches:
    """Finds the JSON records that have the same layout as the first non-empty record. `at` has their indexes.

    Matching records may differ only in their field values, called cells. A nested object is normally one cell. If its
    path is listed in `opened`, each of its members is a cell instead. `fixed` lists the paths of values that must be
    the same in all matching records.

    Cells that the compiled code cannot convert are decoded in Python. The optional function `decode` replaces the JSON
    decoder for them. It receives the cell's path, the record's index and the cell's JSON. If `decode` is given, Kafka
    Connect's wrapper of `schema` and `payload` is not removed.
    """

    def __init__(
        self, records: ValueSpans, opened: Sequence[Path] = (), fixed: Sequence[Path] = (), decode: Any = None
    ) -> None:
        self._kernels = cast(Any, load_kernels("template_kernels"))
        self._data = records.data
        self._decode = decode
        self._is_match = np.zeros(len(records.sizes), bool)
        sample = (first := records.taken((records.sizes > 0).nonzero()[0][:1])).to_list()[0] or b""
        cells = {path: span for path, span in _cells(sample, 0, (), opened, decode is None) if path not in fixed}
        edges = np.array([0, *(edge for span in cells.values() for edge in span), len(sample)]) + first.begins[0]
        self.cells = {path: cell for cell, path in enumerate(cells)}
        self._skips = edges[1::2] - edges[::2]
        bounds = np.empty((len(records.sizes), len(cells) + 1), np.int64)
        matches = self._is_match
        self._kernels.split(*records, edges[::2].copy(), self._skips, bounds, matches)
        self.at = matches.nonzero()[0]
        self._bounds = bounds if matches.all() else bounds[matches]

    def spans(self, cell: int | Numbers, at: slice | Numbers = np.s_[:]) -> ValueSpans:
        """Return the JSON of a cell in the matching records."""
        begins = self._bounds[at, cell] + self._skips[cell]
        return ValueSpans(self._data, begins, self._bounds[at, cell + 1] - begins)

    def column(self, results: ValueSpans) -> pl.Series:
        """Return a column with a result for each matching record, and null for each other record."""
        return taken(column_of(results), np.where(self._is_match, self._is_match.cumsum() - 1, -1))

    def integers(self, *path: str) -> Numbers:
        """Return the integer at `path` in each matching record.

        A null or missing value gives 0. Any other value that is not an integer gives -1.
        """
        numbers = np.zeros(len(self.at), np.int64)
        if path in self.cells:
            self._kernels.integers(self._data, self.spans(self.cells[path]).begins, numbers)
        return numbers

    def arrays(self, outputs: Sequence[Output]) -> ValueSpans:
        """Write a JSON array for each matching record. It is null if a value is invalid."""
        return self._write([b"[", *[b","] * (len(outputs) - 1), b"]"], outputs)[0]

    def objects(self, outputs: Mapping[str, Output | None]) -> tuple[ValueSpans, bool]:
        """Write a JSON object for each matching record, or null if one of its values is invalid.

        Return the objects, and a flag that is true if their values need no further validation.
        """
        members = (dump_json(name) + (b":\0" if output else b":null") for name, output in outputs.items())
        return self._write((b"{%s}" % b",".join(members)).split(b"\0"), list(filter(None, outputs.values())))

    def _write(self, texts: list[bytes], outputs: Sequence[Output]) -> tuple[ValueSpans, bool]:
        """Build the JSON for each matching record, by alternating the constant `texts` with converted field values."""
        cells = [self.cells[output.path] for output in outputs]
        count = len(self.at)
        parts = zip(texts, [*cells, -1], [*(output.rule for output in outputs), CellRule(0)], strict=True)
        steps = np.array([(len(text), cell, self._skips[cell], *rule) for text, cell, rule in parts], _STEP)
        size = (
            np.diff(np.einsum("ij->j", self._bounds))[cells].sum() + count * (steps["text_size"] + _GROWTH_BYTES).sum()
        )
        out = np.empty(size, "u1")
        ends = np.zeros(count + 1, "i8")
        gaps = np.empty((count * len(cells), 3), "i8")
        joined = np.frombuffer(b"".join(texts), np.uint8)
        rows, columns, places = gaps[: self._kernels.write(self._data, self._bounds, steps, joined, out, ends, gaps)].T
        if not len(rows):
            return ValueSpans(out, ends[:-1], np.diff(ends)), all(output.rule.is_proof for output in outputs)

        def encode(column: int, row: int, text: bytes) -> bytes | None:
            path, _, function = outputs[column]
            return function(load_json(text) if self._decode is None else self._decode(path, row, text))

        refused = self.spans(steps["cell"][columns], rows).to_column().to_list()
        fills = spans_of(binary([*attempted(encode, columns.tolist(), self.at[rows].tolist(), refused), b""]))
        cuts = np.concatenate([[0], places, ends[-1:]])
        sizes = np.diff(ends)
        np.add.at(sizes, rows, np.maximum(fills.sizes[:-1], 0))
        filled = ValueSpans(
            zipped(ValueSpans(out, cuts[:-1], np.diff(cuts)), fills).data, sizes.cumsum() - sizes, sizes
        )
        sizes[rows[fills.sizes[:-1] < 0]] = -1
        return filled, False


def _cells(data: bytes, start: int, path: Path, opened: Sequence[Path], may_wrap: bool = False) -> Iterator[Any]:
    """Yield the path and byte range of each field value in a JSON object.

    Raise one of the exceptions in `UNREADABLE` if a name is repeated. If `may_wrap` is true and the object is Kafka
    Connect's wrapper of `schema` and `payload`, yield only the payload's fields.
    """
    members = _members(data)
    end = 0
    for name, raw in members.items():
        begin = _NAME.match(data, end).end()  # type: ignore[union-attr]
        end = data.index(value := bytes(raw), begin, begin + len(raw)) + len(raw)
        if may_wrap and members.keys() == {"schema", "payload"}:
            yield from _cells(value, start + begin, (), opened) if name == "payload" else ()
        elif (*path, name) in opened:
            yield from _cells(value, start + begin, (*path, name), opened)
        else:
            yield (*path, name), (start + begin, start + end)
    if not _END.match(data, end):
        raise ValueError("the object is empty or repeats a name")


def attempted(function: Callable[..., Any], *arguments: Iterable[Any]) -> list[Any]:
    """Call a function like `map` does. The result of a call that raises one of `UNREADABLE` is None."""
    results = list[Any]()
    calls = map(function, *arguments)
    while True:
        with suppress(*UNREADABLE):
            results.extend(calls)  # After an error, the list keeps the earlier results, and `calls` can continue.
            return results
        results.append(None)
