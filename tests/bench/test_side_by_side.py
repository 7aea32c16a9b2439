"""The row of two brokers side by side, for a moment: both are under load, and both are counted."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.rows import Scale
from bench.side_by_side import TwoBrokers
from bench.sides import Side
from tests.support.brokers.process import children_of

pytestmark = pytest.mark.prove


@pytest.mark.parametrize("name", ["moldau", "peer"])
def test_the_row_measures_all_its_figures_on_both_sides(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    row = TwoBrokers()
    side = Side("moldau", tmp_path / "side")
    side.name = name
    processes = []
    load = row._load

    def counted(broker, seconds):
        processes.append(len(children_of(broker.pid)))
        return load(broker, seconds)

    monkeypatch.setattr(row, "_load", counted)
    got = row.measure(side, Scale(rounds=1, seconds=0.2, warm_up_seconds=0.1), 0)
    assert set(got.values) == set(row.figures)
    assert all(value > 0 for value in got.values.values())
    assert processes == ([2, 2] if name == "moldau" else [0, 0])
