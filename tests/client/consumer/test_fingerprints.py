"""A fingerprint tells a record from another at the same offset, and a removed record has none."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.client.consumer.fingerprints import fingerprint, read_fingerprints
from moldau.client.model import PartitionKey
from moldau.core.protocol.batch import Record, RecordBatch, build_batch

PLACE = ("t", 0)


class OneBatch:
    """A reader of a partition with one batch, from which compaction has removed offset 1."""

    def __init__(self, *, is_aborted: bool) -> None:
        self.positions: dict[PartitionKey, int] = {}
        self._batch = RecordBatch(build_batch([Record(0, 5, b"a", b"1"), Record(2, 7, b"b", b"2")]))
        self._committed = [] if is_aborted else [self._batch]

    def seek(self, positions: Mapping[PartitionKey, int]) -> None:
        self.positions.update(positions)

    def forget(self, _keys: object) -> None:
        self.positions.clear()

    def read(self, _timeout_s: float) -> list[FetchedPartition]:
        return [FetchedPartition(*PLACE, self.positions[PLACE], 3, self._committed, 3, self._batch)]


def _at(offset: int, *, is_aborted: bool = False) -> str | None:
    reader: Any = OneBatch(is_aborted=is_aborted)
    return read_fingerprints(reader, {PLACE: offset}, lambda: None).get(PLACE)


def test_the_stored_formula_stays_the_same() -> None:
    assert fingerprint(5, b"a", b"1") == "fe6500285d3e4f69"


def test_a_compacted_record_has_no_fingerprint() -> None:
    assert [_at(0), _at(1), _at(2)] == [fingerprint(5, b"a", b"1"), None, fingerprint(7, b"b", b"2")]


def test_an_aborted_record_differs_from_the_committed_one() -> None:
    assert _at(0, is_aborted=True) not in (None, _at(0))
