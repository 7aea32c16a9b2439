"""The windows of a long history close over several commits, with the results that one commit would give."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, count, hopping, sum, tumbling
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.execution import work_budget
from moldau.streams.testing import TestDriver

START = 1_700_000_000_000


class Event(msgspec.Struct):
    item: str
    at: int


@pytest.mark.slow
@pytest.mark.parametrize(("size_s", "closed_by"), [(2, "data"), (10, "idleness")])
def test_windows_close_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch, size_s: int, closed_by: str) -> None:
    monkeypatch.setattr(work_budget, "_TIGHT_ROWS", 4)
    size = timedelta(seconds=size_s)
    hop = timedelta(seconds=2)
    window = tumbling(size) if size == hop else hopping(size, every=hop)
    app = App("history")
    by_item = app.stream("in", value=Event, timestamp="at").group_by("item")
    counts = by_item.window(window, grace=timedelta(minutes=5)).aggregate("counts", n=count())
    counts.to("counts")
    counts.group_all().window(tumbling(timedelta(seconds=20))).aggregate("totals", n=sum("n")).to("totals")
    driver = TestDriver(app, memory_bytes=64 << 20)
    times = range(START, START + 60_000, 2000)
    for at in times:
        driver.send("in", Event("a", at))
    steps = []
    commit = StreamEngine.commit

    def counted_commit(engine: StreamEngine, now_ms: int) -> None:
        commit(engine, now_ms)
        steps.append(max(each.queried_before for (name, _), each in engine.tables.items() if name == "counts"))

    monkeypatch.setattr(StreamEngine, "commit", counted_commit)
    if closed_by == "data":
        driver.send("in", Event("b", START + 1_800_000))
    driver.advance(timedelta(minutes=10))

    expected = Counter(start for at in times for start in range(at - 1000 * size_s + 2000, at + 1, 2000))
    results = [each.json() for each in driver.read("counts") if each.json()["item"] == "a"]
    assert [(each["window_start"], each["n"]) for each in results] == sorted(expected.items())
    totals = Counter[int]()
    for start, n in expected.items():
        totals[(start + 1000 * size_s - 1) // 20_000 * 20_000] += n
    found = [(each.json()["window_start"], each.json()["n"]) for each in driver.read("totals")]
    assert [each for each in found if each[0] < START + 600_000] == sorted(totals.items())
    assert len({step for step in steps if step in times}) >= 5
