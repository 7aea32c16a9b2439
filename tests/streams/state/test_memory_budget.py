"""What keeps a program within `moldau.state.memory.bytes`: estimates, spills, and small transactions."""

from __future__ import annotations

import tracemalloc
from dataclasses import dataclass
from pathlib import Path

import polars as pl
import pytest

from moldau.client.config import Connection
from moldau.streams import App, count
from moldau.streams.aggregation.partial.layered_frame import LayeredFrame
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.runtime import feeder, session
from moldau.streams.runtime.worker import StreamWorker
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.wire.topic_admin import make_topic

MIB = 1 << 20


@dataclass(eq=False)
class Store:
    memory_bytes: int
    commits: int = 0

    def committed(self) -> None:
        self.commits += 1

    def spill(self) -> None:
        self.memory_bytes = 0


@pytest.mark.parametrize(
    ("limit_mib", "sizes_mib", "kept_mib", "is_tight"),
    [
        (1024, [96, 800], [96, 800], False),  # 128 MiB are reserved
        (1024, [97, 800], [97, 0], True),
        (1024, [500, 700, 600], [500, 0, 0], True),
        (100, [10, 15], [10, 15], True),  # three quarters of a small budget are reserved
        (100, [11, 15], [11, 0], True),
    ],
)
def test_the_largest_stores_spill_until_the_reserve_is_free(
    limit_mib: int, sizes_mib: list[int], kept_mib: list[int], is_tight: bool
) -> None:
    budget = MemoryBudget(limit_mib * MIB)
    stores = [Store(size * MIB) for size in sizes_mib]
    for store in stores:
        budget.add(store)
    budget.enforce()
    assert ([store.memory_bytes // MIB for store in stores], budget.is_tight) == (kept_mib, is_tight)


def test_a_commit_visits_only_the_stores_that_have_changed() -> None:
    budget = MemoryBudget()
    idle = Store(5)
    busy = Store(7)
    budget.add(idle)
    budget.add(busy)
    budget.committed()
    del idle.memory_bytes  # Measuring the idle store now fails.
    busy.memory_bytes = 9
    budget.changed(busy)
    budget.committed()
    budget.enforce()
    assert (idle.commits, busy.commits, budget.used_bytes) == (1, 2, 14)
    budget.remove(busy)
    budget.changed(busy)
    assert budget.used_bytes == 5


def test_a_keyed_store_estimates_at_least_its_memory_and_a_spill_frees_it(tmp_path: Path) -> None:
    budget = MemoryBudget(0, str(tmp_path))
    warm_up = KeyedStore(budget)  # the first spill imports RocksDB
    warm_up.restore([(b"ka", b"1")])
    budget.enforce()
    store = KeyedStore(budget)
    tracemalloc.start()
    try:
        for number in range(3000):
            store.put(b"user-%010d" % number, b"%040d" % number)
        store.take_changes()
        budget.committed()
        estimated = budget.used_bytes
        held = tracemalloc.get_traced_memory()[0]
        budget.enforce()
        spilled = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        budget.close()
    assert held <= estimated < 3 * held
    assert spilled < held / 5


def test_the_estimate_of_aggregates_includes_a_copy_for_merging() -> None:
    rows = pl.DataFrame({"k": [f"user-{number:020}" for number in range(10_000)], "n": range(10_000)})
    layers = LayeredFrame(rows.clear(), ["k"])
    empty = layers.memory_bytes()
    layers.put(rows)
    assert layers.memory_bytes() - empty >= 2 * rows.estimated_size()


@pytest.mark.slow
def test_a_program_with_a_tight_budget_commits_few_records_at_a_time_and_spills(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    commit = StreamEngine.commit
    fed_at_commits = {0}

    def observed(engine: StreamEngine, now_ms: int) -> None:
        fed_at_commits.add(engine.fed["words"])
        commit(engine, now_ms)

    monkeypatch.setattr(StreamEngine, "commit", observed)
    monkeypatch.setattr(session, "TIGHT_RECORDS", 8)
    monkeypatch.setattr(feeder, "TIGHT_RECORDS", 8)
    caplog.set_level("INFO", "moldau.streams")
    app = App("test")
    app.stream("words", value=str, partitioned_by_key=True).group_by_key().aggregate("counts", n=count())
    with small_broker(tmp_path / "broker") as broker:
        settings = {"moldau.state.memory.bytes": "0", "state.dir": str(tmp_path / "state")}
        connection = Connection.build(f"127.0.0.1:{broker.port}", "", overrides=settings)
        make_topic(connection.bootstrap, "words", 1)
        producer = Connection.build(connection.bootstrap, "").producer({"batch.num.messages": 1})
        for number in range(32):
            producer.produce("words", "", f"w{number}")
        assert producer.flush(30) == 0
        StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()
    assert sorted(fed_at_commits) == [0, 8, 16, 24, 32]
    assert "spilling state to" in caplog.text


def test_stores_that_wait_for_revisions_spill_early_without_making_transactions_small(tmp_path: Path) -> None:
    budget = MemoryBudget(1024 * MIB, str(tmp_path))
    stores = [Store(100 * MIB) for _ in range(3)]
    for store, waiting_mib in zip(stores, [0, 12, 20], strict=True):
        budget.add(store)
        budget.add_waiting(store, waiting_mib * MIB)
    budget.enforce()
    assert budget.used_bytes == 300 * MIB
    budget.add_waiting(stores[1], 1)
    budget.enforce()
    assert ([store.memory_bytes // MIB for store in stores], budget.is_tight) == ([100, 100, 0], False)


def test_standbys_spill_before_larger_stores():
    budget = MemoryBudget(228 * MIB)
    running, standby = Store(90 * MIB), Store(20 * MIB)
    budget.add(running)
    budget.add(standby)
    budget.mark_standby(standby, True)
    budget.enforce()
    assert (running.memory_bytes, standby.memory_bytes) == (90 * MIB, 0)
