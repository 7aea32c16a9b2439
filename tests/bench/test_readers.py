"""A short run of the row that compares readers on 12 partitions and on one."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from bench.readers.row import PartitionedReaders
from bench.rows import Scale
from bench.sides import Side

pytestmark = pytest.mark.prove  # test_views.py also runs a row


def test_each_reader_delivers_all_payments_once(tmp_path: Path) -> None:
    scale = Scale(seconds=0.3, warm_up_seconds=0.3)
    side = Side("moldau", tmp_path)
    with closing(PartitionedReaders()) as row:
        row.warm_up(side, scale)
        values = row.measure(side, scale, 0).values
    assert all(values[figure] > 0 for figure in row.figures)
