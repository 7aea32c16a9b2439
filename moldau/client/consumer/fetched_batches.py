"""Splits the data of a fetched partition into record batches.

By default, the result is a list. A reader of many small batches can supply a parser that returns `IndexedBatches`.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Sequence

from moldau.core.protocol.batch import CONTROL, RecordBatch, read_batches
from moldau.core.protocol.primitives import Buffer

Batches = Sequence[RecordBatch]
BatchParser = Callable[[Buffer], Batches]


class IndexedBatches(Sequence[RecordBatch]):
    """A sequence of batches that creates a `RecordBatch` only when one is accessed. Its slices create none."""

    @abstractmethod
    def without_markers(self) -> Batches:
        """Return the data batches."""

    @abstractmethod
    def followed_by(self, later: Batches) -> Batches:
        """Return these batches and then the `later` ones."""


def listed_batches(data: Buffer) -> list[RecordBatch]:
    """Return the complete batches in fetched data. Raise CorruptData if a header or a checksum is wrong."""
    return list(read_batches(data, cut_tail=True))


def without_markers(batches: Batches) -> Batches:
    if type(batches) is not list and isinstance(batches, IndexedBatches):  # The second test is slow for live input.
        return batches.without_markers()
    return [batch for batch in batches if not batch.attributes & CONTROL]


def concatenated(first: Batches, later: Batches) -> Batches:
    return first.followed_by(later) if isinstance(first, IndexedBatches) else [*first, *later]
