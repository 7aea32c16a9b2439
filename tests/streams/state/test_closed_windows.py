"""Windows equal the batch answer under any pauses; idleness closes them, and a later record corrects them."""

from __future__ import annotations

import json
import random
from collections import Counter
from datetime import timedelta
from pathlib import Path
from typing import Any

import msgspec
import pytest

from moldau.streams import App, StateMismatch, TestDriver, col, count, tumbling
from moldau.streams.aggregation.partial.internal_formats import TIMES_KEY
from moldau.streams.state.snapshot_manager import ChangelogExtent, StateSnapshotManager
from moldau.streams.testing import DriverRecord
from tests.support.scale import seed_range, slow_after_first

NOW = 1_700_000_040_000
SECOND = 1000
HOUR = 3_600_000
PAST = NOW - 1000 * HOUR
SIZE = 10 * SECOND
GRACE = 2 * SECOND


class Event(msgspec.Struct):
    name: str
    at: int


class Owner(msgspec.Struct):
    owner: str


def program(path: str = "moved", grace: int = GRACE, window: Any = None, **stream: Any) -> App:
    app = App("test")
    events = app.stream("in", value=Event, timestamp="at", **stream)
    if path == "joined":
        events = events.join(app.table("owners", value=Owner), on="name", how="left")
    groups = events.group_by_key() if path == "by-key" else events.group_by("name")
    size = tumbling(timedelta(milliseconds=SIZE))
    groups.window(size, timedelta(milliseconds=grace), **window or {}).aggregate("t", n=count()).to("out")
    return app


def results(driver: TestDriver) -> list[tuple[int, int, int]]:
    """Seconds since PAST, count and revision."""
    return [
        ((each.json()["window_start"] - PAST) // SECOND, each.json()["n"], revision(each))
        for each in driver.read("out")
    ]


def revision(record: DriverRecord) -> int:
    return int(dict(record.headers).get("moldau.revision") or 0)


@pytest.mark.parametrize("seed", slow_after_first(seed_range("stream_pauses", test=3, prove=600)))
@pytest.mark.old_defaults
def test_windows_equal_the_batch_answer_under_any_pauses(seed: int) -> None:
    dice = random.Random(seed)
    path = ("moved", "by-key", "joined")[seed % 3]
    idle = None if seed % 2 else timedelta(seconds=5)
    driver = TestDriver(program(path, idle=idle), partitions=3, now_ms=NOW, strict_clock=True)
    times = [PAST + dice.randrange(60 * SECOND) for _ in range(3)]
    shown = [0, 0, 0]
    expected = Counter[tuple[bytes, int]]()
    late = 0
    dropped = Counter[str]()
    for _ in range(30):
        partition = dice.choice([0, 0, 0, 1, 1, 2])
        for _ in range(dice.randrange(5)):
            times[partition] += dice.randrange(-4 * SECOND, 7 * SECOND)
            name = str(partition if path == "by-key" else dice.randrange(3))
            at = times[partition]
            shown[partition] = max(shown[partition], at)
            if at // SIZE * SIZE + SIZE + GRACE <= shown[partition]:
                late += 1
            else:
                expected[name.encode(), at // SIZE * SIZE] += 1
            driver.put("in", Event(name, at), key=name, partition=partition)
        pause = timedelta(seconds=dice.choice([1, 6, 40, 900]))
        match dice.choice(["nothing", "input", "input", "program", "restart", "snapshot"]):
            case "input":  # the producer or the broker pauses
                driver.advance(pause)
            case "program":  # records wait while the clock runs
                driver.now_ms += pause // timedelta(milliseconds=1)
            case "restart":
                dropped.update(driver.dropped)
                driver.restart()
            case "snapshot":
                driver.run()
                driver.save()
    for partition in range(3):
        driver.send("in", Event("end", PAST + HOUR), key="end", partition=partition)
    found: dict[tuple[bytes | None, int], tuple[int, int]] = {}
    for record in driver.read("out"):
        key = record.key, record.json()["window_start"]
        assert revision(record) > found.get(key, (0, -1))[1]
        assert idle is not None or not revision(record)
        found[key] = record.json()["n"], revision(record)
    assert {key: n for key, (n, _) in found.items()} == expected
    assert dropped + Counter(driver.dropped) == Counter(late=late)


@pytest.mark.old_defaults
def test_an_idle_partition_holds_no_window_open_and_corrects_it_later() -> None:
    driver = TestDriver(program(), partitions=2, now_ms=NOW)
    for second in (0, 12):
        driver.send("in", Event("a", PAST + second * SECOND), partition=0)
    driver.advance(timedelta(seconds=4))
    assert results(driver) == []
    driver.advance(timedelta(seconds=1))
    assert results(driver) == [(0, 1, 0)]
    driver.restart()
    driver.send("in", Event("a", PAST), partition=1)
    assert results(driver) == [(0, 2, 1)]


@pytest.mark.parametrize("budget", [{"revise_for": timedelta(minutes=1)}, {"revise_bytes": 1500}])
@pytest.mark.old_defaults
def test_past_the_budget_the_oldest_window_expires(budget: Any, caplog: pytest.LogCaptureFixture) -> None:
    driver = TestDriver(program(window=budget), partitions=2, now_ms=NOW)
    for second in (0, 100):
        driver.send("in", Event("a", PAST + second * SECOND), partition=0)
        driver.advance(timedelta(seconds=70))
    driver.restart()
    for second in (-50, 0, 0, 100):  # the first window never had a result, so it is open
        driver.put("in", Event("a", PAST + second * SECOND), partition=1)
    driver.run()
    assert sorted(results(driver)) == [(-50, 1, 0), (0, 1, 0), (100, 1, 0), (100, 2, 1)]
    assert driver.dropped == {"expired": 2}
    assert "2 records expired" in caplog.text


def test_records_ahead_of_the_clock_make_none_late() -> None:
    driver = TestDriver(program(dead_letters="dead"), now_ms=PAST, strict_clock=True)
    for at in (PAST + HOUR + 1, PAST + HOUR, PAST):
        driver.send("in", Event("a", at))
    driver.advance(timedelta(hours=2))
    assert results(driver) == [(0, 1, 0), (3600, 1, 0)]
    assert driver.dropped == {"future": 1}
    assert [each.json()["at"] for each in driver.read("dead")] == [PAST + HOUR + 1]


@pytest.mark.parametrize(("now_ms", "at"), [(None, NOW + 9000 * HOUR), (NOW, NOW + HOUR // 2)])
@pytest.mark.old_defaults
def test_the_records_of_a_test_may_run_ahead_of_its_clock(now_ms: int | None, at: int) -> None:
    driver = TestDriver(program(), partitions=2, now_ms=now_ms)
    for time in (at, at + 60 * SECOND, at):
        driver.send("in", Event("a", time))
    assert ([n for _, n, _ in results(driver)], driver.dropped) == ([1], {"late": 1})


def test_timestamps_in_seconds_are_pointed_out_once(caplog: pytest.LogCaptureFixture) -> None:
    driver = TestDriver(program())
    for _ in range(2):
        driver.send("in", Event("a", NOW // 1000))
    assert caplog.text.count("looks like seconds") == 1


@pytest.mark.parametrize("path", ["moved", "by-key"])
def test_a_longer_grace_repeats_no_window(path: str) -> None:
    driver = TestDriver(program(path))
    for second in (0, 15):
        driver.send("in", Event("a", PAST + second * SECOND), key="a")
    driver._plan = program(path, grace=60 * SECOND).plan()
    driver.restart()
    driver.send("in", Event("a", PAST + HOUR), key="a")
    assert results(driver) == [(0, 1, 0), (10, 1, 0)]


def test_another_group_expression_stops_with_the_reset_hint() -> None:
    apps = [App("test"), App("test")]
    for app, size in zip(apps, (10, 20), strict=True):
        app.stream("in", value=Event).group_by(slot=col("at") // size).aggregate("t", n=count())
    driver = TestDriver(apps[0])
    driver.send("in", Event("a", 1))
    driver.save()
    driver._plan = apps[1].plan()
    with pytest.raises(StateMismatch, match=r"at // 10.*at // 20.*streams reset"):
        driver.restart()


@pytest.mark.parametrize("start", ["changelog", "snapshot"])
@pytest.mark.parametrize("path", ["moved", "by-key", "joined"])
@pytest.mark.old_defaults
def test_state_of_0_2_continues(path: str, start: str, tmp_path: Path) -> None:
    """The sample holds what that version left after records at the seconds 0, 1 and 15."""
    sample = json.loads(Path(__file__).with_name("state_e7dcdba1.json").read_text())[path]
    driver = TestDriver(program(path))
    for topic, records in sample["topics"].items():
        for record in records:
            driver._write(topic, *(None if each is None else bytes.fromhex(each) for each in record))
    for topic, (position, times) in sample["offsets"].items():
        driver._positions[topic, 0] = position
        driver._times[topic, 0] = times
    if start == "snapshot":
        place = ("test-t-changelog", 0)
        changelog = driver._log("test-t-changelog")[0]
        (tmp_path / "test-t-changelog-0.snapshot").write_bytes(bytes.fromhex(sample["snapshot"]))
        snapshots = StateSnapshotManager(str(tmp_path), 1000, now_ms=lambda: NOW, fingerprints=lambda _: {})
        # Without a fingerprint it is used only if the log has lost its start.
        extent = ChangelogExtent(b"i" * 16, 1, len(changelog))
        saved = snapshots.find(place, extent, driver._engine.shape(place[0]), lambda _: {})
        assert saved is not None
        assert {each.key for each in changelog[saved.offset :]} <= {TIMES_KEY}  # so all rows come from the file
        driver._saved[place] = saved
    driver.restart()
    for second in (2, 16, 60):
        driver.send("in", Event("a", PAST + second * SECOND), key="a")
    assert (results(driver), driver.dropped) == ([(10, 2, 0)], {"late": 1})
