"""Spilled state through restarts, snapshots, disk errors and a reset."""

from __future__ import annotations

import io
import logging
import os
import random
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec
import pytest

from moldau.client.pipeline.reports import RestoreProgress
from moldau.core.base.files import OsFiles
from moldau.streams import App, Context, TestDriver, count, hopping, sum
from moldau.streams.aggregation.partial import ordered_groups
from moldau.streams.aggregation.partial.aggregate_store import AggregateStore
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.errors import SpillCorrupt, SpillFailed, StoreClosed
from moldau.streams.runtime.state_restorer import RestoreDisplay, RestoreInterrupted
from moldau.streams.state import state_dir
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.disk_store import DiskStore
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.ordered_map import OrderedMap
from moldau.streams.state.snapshot_file import PendingSnapshot
from moldau.streams.state.snapshot_manager import ChangelogExtent, StateSnapshotManager
from tests.streams.state.test_snapshot_manager import unchanged
from tests.support.scale import seed_range

PLACE = ("app-t-changelog", 0)
EXTENT = ChangelogExtent(b"i" * 16, 0, 100)


class Sale(msgspec.Struct):
    shop: str
    day: datetime
    price: Decimal
    at: int


def running_count(sale: Sale, ctx: Context[int]) -> None:
    ctx.state = (ctx.state or 0) + 1
    ctx.emit(ctx.state)


def program() -> App:
    app = App("test")
    sales = app.stream("sales", value=Sale, timestamp="at", idle=None)
    sales.group_by("day", "price").aggregate("prices", n=count(), total=sum("price")).to("out")
    windows = hopping(timedelta(seconds=4), every=timedelta(seconds=2))
    sales.group_by("shop").window(windows).aggregate("recent", n=count()).to("out")
    sales.group_by("shop").process("counted", running_count, state=int, value=int).to("out")
    return app


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("store_seeds", test=1, prove=20))
def test_results_and_queries_do_not_depend_on_the_budget(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ordered_groups, "_PAGE_ROWS", 2)

    def observed(memory_bytes: int) -> list[Any]:
        app = program()
        rng = random.Random(seed)
        seen = list[Any]()
        driver = TestDriver(app, memory_bytes=memory_bytes)
        for step in range(5):
            for _ in range(12):
                day = datetime(1969 + rng.randrange(2), 1, 1, tzinfo=UTC)
                sale = Sale(rng.choice("abcde"), day, Decimal(rng.randrange(-2, 2)) / 4, 1500 * step)
                driver.put("sales", sale)
            driver.run()
            if step == 1:
                driver.save()
            if step in (0, 3):
                driver.restart()
            recent = app.view("recent")
            prices = app.view("prices")
            seen += [driver.read("out"), prices.rows(first=5), recent.get(sale.shop)]
            seen += [[row["n"] for row in recent.rows(by="n")], prices.get(sale.day, sale.price)]
            assert seen[-1] is not None
        return seen

    assert observed(0) == observed(1 << 30)


def test_a_query_does_not_see_an_open_transaction(monkeypatch: pytest.MonkeyPatch) -> None:
    app = App("test")
    app.stream("words", value=str).group_by_key().aggregate("counts", n=count())
    driver = TestDriver(app)
    driver.send("words", "", key="a")
    with monkeypatch.context() as patched:
        patched.setattr(StreamEngine, "committed", lambda _: None)
        driver.send("words", "", key="a")
        assert app.view("counts").get("a") == {"key": "a", "n": 1}
    driver.run()
    assert app.view("counts").get("a") == {"key": "a", "n": 2}


def test_an_interrupted_restore_leaves_no_store(tmp_path: Path) -> None:
    def batches() -> Any:
        yield [(b"ka", b"1")]
        raise RestoreInterrupted

    plan = program().plan()
    budget = MemoryBudget(0, str(tmp_path))
    engine = StreamEngine(plan, dict.fromkeys(plan.inputs, 1), lambda *_: None, memory=budget)
    operator = plan.operators["counted"]
    with pytest.raises(RestoreInterrupted):
        engine.open(operator.repartition, 0, "", {operator.changelog: Changelog(batches)})
    assert list(tmp_path.glob("*/*"))
    budget.enforce()
    assert not list(tmp_path.glob("*/*"))


class Spilled:
    """A store whose entries are all on disk."""

    offset = 7

    def __init__(self, directory: Path) -> None:
        self.budget = MemoryBudget(0, str(directory))
        self.store = KeyedStore(self.budget)
        self.snapshots = StateSnapshotManager(str(directory), 1000, fingerprints=unchanged)
        self.saved = self.snapshots.find(PLACE, EXTENT, "shape", unchanged)
        if self.saved is not None:
            self.store.load_snapshot(self.saved)

    def save(self, key: bytes) -> None:
        self.store.restore([(b"k" + key, key * 100)])
        self.offset += 1
        self.snapshots.take(lambda: {PLACE: self}, last=True)

    def snapshot(self) -> PendingSnapshot:
        return self.store.snapshot(self.offset, "shape")


def test_a_restart_links_the_files_of_the_last_snapshot_and_a_reset_deletes_them(tmp_path: Path) -> None:
    directory = tmp_path / "app"
    first = Spilled(directory)
    first.save(b"a")
    first.save(b"b")
    first.store.restore([(b"kc", b"after the snapshot")])
    first.budget.close()
    with pytest.raises(StoreClosed):
        first.store.view.get(b"a")
    assert sorted(path.suffix for path in directory.iterdir()) == [".snapshot", ".spilled"]
    second = Spilled(directory)
    assert [key for key, _ in second.store.range(b"")] == [b"a", b"b"]
    assert {path.stat().st_nlink for path in directory.glob("*.spilled/*.sst")} == {2}
    assert not state_dir.remove_abandoned_spills(str(directory))
    second.budget.close()
    os.close(state_dir.claim_spill_directory(str(directory))[1])  # as if its process was killed
    assert state_dir.remove(str(directory), OsFiles())
    assert not directory.exists()


@pytest.mark.parametrize("damage", ["a flipped bit", "a missing table", "an empty directory"])
def test_corrupt_files_are_not_used_again(damage: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    first = Spilled(tmp_path)
    first.save(b"a")
    first.budget.close()
    (table,) = tmp_path.glob("*.spilled/*.sst")
    if damage == "a flipped bit":
        data = table.read_bytes()
        table.write_bytes(data[:5] + bytes([data[5] ^ 1]) + data[6:])
    else:
        for path in [table] if damage == "a missing table" else table.parent.iterdir():
            path.unlink()
    with pytest.raises(SpillCorrupt):
        Spilled(tmp_path).store.get(b"a")
    assert Spilled(tmp_path).saved is None
    assert "is missing" in caplog.text


def test_a_full_disk_is_a_clear_error(tmp_path: Path) -> None:
    spilled = Spilled(tmp_path)
    spilled.save(b"a")
    (database,) = tmp_path.glob("*.spill/0")
    database.with_suffix(".sst").symlink_to("/dev/full")
    with pytest.raises(SpillFailed, match=f"{tmp_path}.*No space left.*state.dir"):
        spilled.save(b"b")
    spilled.budget.close()


def test_a_snapshot_that_cannot_be_written_leaves_no_links(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class FullDisk(OsFiles):
        def pwrite(self, *_: object) -> None:
            raise OSError("No space left on device")

    # Not on OsFiles itself: a broker that other tests share runs in this process.
    monkeypatch.setattr("moldau.streams.state.snapshot_manager.OsFiles", FullDisk)
    spilled = Spilled(tmp_path)
    spilled.save(b"a")
    spilled.budget.close()
    assert not list(tmp_path.iterdir())


def test_the_stored_keys_and_values_stay_readable(tmp_path: Path) -> None:
    at_5 = bytes.fromhex("8000000000000005")
    window = bytes.fromhex("8000000000000000")
    store = KeyedStore()
    store.restore(
        [(b"m", b""), (b"ka", b"x" * (1 << 19)), (b"p\0\0\0\1a", b"y"), (b"ea", at_5 * 2), (b"x" + at_5 + b"a", b"")]
    )
    assert store.expire(4) == []
    assert store.expire(5) == [(b"a", b"x" * (1 << 19) + b"y")]
    app = App("test")
    budget = MemoryBudget(0, str(tmp_path))
    app.stream("words", value=str).group_by_key().aggregate("counts", n=count())
    aggregator = Aggregator(app.plan().tables["counts"].what)
    disk = budget.open_disk(AggregateStore(aggregator))
    disk.write([(b"r" + window + b"a\0\0", b"\0\0\0\4\x92\0\xa1a\x91\7"), (b"w" + window, b"17")])
    disk.link(str(tmp_path / "saved"))
    table = AggregateStore(aggregator, budget)
    table.restore_spilled(str(tmp_path / "saved"))
    assert table.find(0, ["a"]).rows() == [("a", 0, 7)]
    budget.close()


def test_a_disk_error_is_not_skipped_as_a_failed_record(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(disk: DiskStore, keys: list[bytes]) -> None:
        raise disk._failed(Exception("IO error"))

    app = App("test")
    app.stream("words", value=str, errors="skip").group_by_key().aggregate("counts", n=count())
    driver = TestDriver(app, memory_bytes=0)
    driver.send("words", "", key="a")
    monkeypatch.setattr(DiskStore, "get_many", fail)
    with pytest.raises(SpillFailed, match="IO error"):
        driver.send("words", "", key="a")


@pytest.mark.parametrize("is_terminal", [True, False])
def test_a_slow_restore_shows_its_progress(is_terminal: bool, caplog: pytest.LogCaptureFixture) -> None:
    class Output(io.StringIO):
        def isatty(self) -> bool:
            return is_terminal

    output = Output()
    display = RestoreDisplay(output, iter([0.0, 0.1, 10.0]).__next__)
    with caplog.at_level(logging.INFO):
        display.show(RestoreProgress(1, 4000))
        display.show(RestoreProgress(1000, 4000))
    text = "25% of 4,000 records, 30 s left"
    assert output.getvalue() == (f"restoring [{'#' * 7:30}] {text}\x1b[K\r" if is_terminal else "")
    assert caplog.messages == ([] if is_terminal else [f"restoring state: {text}"])


def test_a_snapshot_that_was_replaced_leaves_the_others(tmp_path: Path) -> None:
    other = tmp_path / "t-0.snapshot.a.spilled"
    other.mkdir()
    with pytest.raises(SpillCorrupt, match="was replaced"):
        OrderedMap(MemoryBudget(0, str(tmp_path))).open_disk(str(tmp_path / "t-1.snapshot.b.spilled"))
    assert other.exists()
