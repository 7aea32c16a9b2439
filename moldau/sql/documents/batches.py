"""Defines the batches from which a table of JSON-like values is read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

import pyarrow as pa

from moldau.sql.documents.shapes import Shape
from moldau.streams.columnar.records import ValueSpans


@dataclass(frozen=True)
class Unreadable:
    """Stands for a value that cannot be decoded."""

    reason: str


class Decoded(NamedTuple):
    """The decoded values of a batch, and the column types that their schemas declare."""

    values: Sequence[Any]
    declared: Sequence[Shape] = ()


class DocumentBatch(Protocol):
    """A batch of rows, each with a JSON-like value and fixed columns such as the offset. Decoding is lazy."""

    def __len__(self) -> int: ...

    def slice(self, start: int, stop: int) -> DocumentBatch: ...

    def fixed(self, name: str) -> pa.Array:
        """Return a column that does not come from the value, such as the offset."""

    def json(self) -> ValueSpans | None:
        """Return the raw values, or None if they need decoding before they can be parsed as JSON."""

    def decoded(self) -> Decoded:
        """Return the decoded value of each row, and the types that their schemas declare."""

    def texts(self) -> list[str | None]:
        """Return each whole value as text."""

    def skip(self, reasons: Mapping[int, str]) -> None:
        """Count the rows with these indexes as unreadable."""
