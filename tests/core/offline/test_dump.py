"""Files that cannot be shown, and batches that are broken. The rest: tests/cli/broker/test_log_tools.py."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import CorruptData, StorageError
from moldau.core.offline.dump import dump_file
from moldau.core.protocol.batch import Record, build_batch


def test_an_unknown_kind_of_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("x")
    with pytest.raises(StorageError, match="is not a segment"):
        dump_file(str(tmp_path / "notes.txt"), records=False, complain=print)


def test_a_corrupt_batch_is_reported_and_skipped(tmp_path: Path) -> None:
    batches = [build_batch([Record(n, timestamp=1, key=None, value=b"v", headers=())], base_offset=n) for n in range(2)]
    path = tmp_path / f"{0:020d}.log"
    path.write_bytes(batches[0][:-1] + b"?" + batches[1])
    said: list[str] = []
    rows = list(dump_file(str(path), records=True, complain=said.append).rows)
    assert [row["offset"] for row in rows] == [1]
    assert ["offset 0" in line for line in said] == [True]
    path.write_bytes(batches[0][:30])
    with pytest.raises(CorruptData):
        list(dump_file(str(path), records=False, complain=said.append).rows)
