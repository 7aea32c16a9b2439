"""A large window closes and is deleted over several commits, each result once, whenever the program crashes."""

import random
from collections import Counter
from datetime import timedelta

import pytest

from moldau import streams as s
from moldau.streams import App, TestDriver
from moldau.streams.aggregation.partial import ordered_groups, table_windows
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.execution import work_budget
from tests.support.scale import seed_range

SECOND = timedelta(seconds=1)
NAMES = ["", "\0", *"abcdefghijklmnopqr"]


@pytest.mark.parametrize("extra", [{}, {"extra": s.count_distinct("name")}], ids=["partial", "stored"])
@pytest.mark.parametrize("seed", seed_range("large_windows", test=2, prove=100))
@pytest.mark.slow
@pytest.mark.old_defaults
def test_a_window_closes_in_pieces_across_restarts(seed, extra, monkeypatch):
    monkeypatch.setattr(work_budget, "_TIGHT_ROWS", 4)
    monkeypatch.setattr(ordered_groups, "_PAGE_ROWS", 4)
    monkeypatch.setattr(table_windows, "_WHOLE_ROWS", 4)
    dice = random.Random(seed)
    app = App("app")
    size = 1 + seed % 2
    window = s.hopping(size * SECOND, every=SECOND) if size > 1 else s.tumbling(SECOND)
    table = (
        app.stream("in", value=dict).group_by("name").window(window, 5 * SECOND).aggregate("t", n=s.count(), **extra)
    )
    table.to("out")
    table.group_all().window(s.tumbling(SECOND)).aggregate("sums", n=s.sum("n")).to("sums")
    driver = TestDriver(app, memory_bytes=dice.choice([0, 40_000]) if seed & 2 else 1 << 20)
    expected = Counter()

    def put(name, second):
        driver.put("in", {"name": name}, at=1000 * second)
        expected.update((name.encode(), 1000 * (second - earlier)) for earlier in range(size))

    for _ in range(3):
        for name in dice.sample(NAMES, 15):
            put(name, dice.choice([10, 11]))
        driver.run()
    results = []
    commit = StreamEngine.commit
    is_revised = seed % 3 == 1

    def checked_commit(engine, now_ms):
        commit(engine, now_ms)
        emitted = driver.read("out")
        assert is_revised or len(emitted) < 10
        results.extend(emitted)

    monkeypatch.setattr(StreamEngine, "commit", checked_commit)
    monkeypatch.setattr(StreamEngine, "has_more_work", False)  # so that `run` returns between the pieces
    monkeypatch.setattr(StreamEngine, "ready", lambda *_: True)  # as directly after a restart
    if is_revised:
        driver.advance(60 * SECOND)
        put(NAMES[0], 11)
        put(NAMES[-1], 11)
        driver.run()
    driver.put("in", {"name": "end"}, at=100_000)
    for _ in range(60):
        driver.run()
        if dice.random() < 0.05:
            driver.save()
        if dice.random() < 0.15:
            driver.restart()

    assert {(record.key, record.json()["window_start"]): record.json()["n"] for record in results} == expected
    assert len({(record.key, record.timestamp, str(record.headers)) for record in results}) == len(results)
    sums = {record.timestamp: record.json()["n"] for record in driver.read("sums")}
    assert sum(sums.values()) == expected.total()
    stored = {record.key: record.value for record in driver.read("app-t-changelog")}
    assert sum(value is not None and b"end" not in key for key, value in stored.items()) <= 5  # only metadata
