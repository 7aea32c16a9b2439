"""Long sessions, the timestamp of a session, and an early result for every record."""

import random
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, collect, count, count_distinct, quantile, session, sliding
from moldau.streams.aggregation.session_sliding import base, long_sessions, timelines
from moldau.streams.execution import work_budget
from tests.support.scale import seed_range

NOW = 1_700_000_000_000
GAP = timedelta(seconds=10)


class View(msgspec.Struct):
    user: str
    at: int
    url: str = "/"


def visits(window, emit="close", grace=timedelta(0), **aggregates):
    app = App("app")
    views = app.stream("views", value=View, timestamp="at")
    table = views.group_by("user").window(window, grace, emit=emit).aggregate("visits", n=count(), **aggregates)
    table.to("out")
    return app, table


def play(seed):
    aggregates = {"pages": count_distinct("url"), "middle": quantile("at", 0.5), "urls": collect("url")}
    app, _ = visits(session(GAP), ["update", "close", GAP][seed % 3], 9 * GAP, **aggregates)
    driver = TestDriver(app, now_ms=NOW)
    rng = random.Random(seed)
    for _ in range(6):
        for _ in range(5):
            driver.put("views", View(rng.choice("aab"), rng.randrange(70_000), f"/{rng.randrange(9)}"))
        driver.advance(rng.choice([0, 1, 30]) * GAP)
        if rng.random() < 0.3:
            driver.restart()
    driver.send("views", View("last", 10**7))
    state = {record.key: record.value for record in driver.read("app-visits-changelog")}
    values = [value for key, value in state.items() if key.startswith((b"kv", b"kx"))]
    return [(record.value, record.headers) for record in driver.read("out")], values


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("long_sessions", test=1, prove=100))
@pytest.mark.old_defaults
def test_long_sessions_give_the_results_of_short_ones_and_are_deleted(seed, monkeypatch):
    expected, values = play(seed)
    assert not values
    monkeypatch.setattr(long_sessions, "_INLINE_BYTES", 70)
    monkeypatch.setattr(long_sessions, "_MOVED_AT_ONCE", 2)
    results, values = play(seed)
    assert results == expected
    assert set(values) == {None}


@pytest.mark.slow
def test_a_record_of_a_long_session_writes_little():
    driver = TestDriver(visits(session(GAP), pages=count_distinct("url"))[0], now_ms=NOW, memory_bytes=1 << 16)
    for at in range(700):
        driver.put("views", View("crawler", at, f"{at:01000}"))
    driver.run()
    driver.read("app-visits-changelog")
    driver.send("views", View("crawler", 700))
    assert sum(len(record.value or b"") for record in driver.read("app-visits-changelog")) < 1000
    driver.advance(2 * GAP)
    assert [record.json()["pages"] for record in driver.read("out")] == [701]
    driver.close()


def play_new_users(seed):
    driver = TestDriver(visits(session(GAP), grace=seed % 3 * GAP)[0], now_ms=NOW)
    rng = random.Random(seed)
    for begin in range(0, 240_000, 40_000):
        for at in range(begin, begin + 40_000, 2000):
            driver.put("views", View(str(rng.randrange(25)), at + rng.randrange(25_000)))
        driver.advance(rng.choice([0, 0, 30]) * GAP)
        if rng.random() < 0.3:
            driver.restart()
    driver.send("views", View("last", 10**7))
    changes = [(record.key, record.value) for record in driver.read("app-visits-changelog") if record.key[:2] == b"kk"]
    return [(record.value, record.headers) for record in driver.read("out")], sorted(changes, key=lambda pair: pair[0])


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("deferred_sessions", test=2, prove=60))
def test_deferring_the_timelines_of_new_keys_changes_neither_results_nor_state(seed, monkeypatch):
    results, changes = play_new_users(seed)
    assert results
    assert changes
    monkeypatch.setattr(timelines.Timelines, "are_new", lambda _, keys: [False] * len(keys))
    assert play_new_users(seed) == (results, changes)


def test_entries_with_and_without_stored_values_are_read():
    entry = b"\x09\x01\xc4\x02\x91\xc0\x00\x00\x90"
    short, long = timelines._decode_page(b"\x92\x96" + entry + b"\x97" + entry + b"\x93\xc4\x02id\x10\x81\x00\x05")
    assert (short.values, long.values) == (None, timelines.StoredValues(id=b"id", size=16, states={0: 5}))


@pytest.mark.parametrize("window", [session(GAP), sliding(GAP, per_record=True)], ids=repr)
def test_windows_that_close_over_several_commits_hold_the_time_back(window, monkeypatch):
    begin = work_budget.WorkBudget.begin
    monkeypatch.setattr(work_budget.WorkBudget, "begin", lambda budget, **_: begin(budget, is_tight=True))
    monkeypatch.setattr(work_budget, "_TIGHT_ROWS", 2)
    monkeypatch.setattr(timelines, "_TIMERS_PER_RECORD", 1)
    app, table = visits(window, grace=GAP)
    table.group_all().window(session(GAP)).aggregate("all", n=count()).to("all")
    driver = TestDriver(app, now_ms=NOW)
    for at in range(6):
        driver.put("views", View(str(at), at))
    driver.run()
    driver.send("views", View("last", 10**6))
    assert [record.json()["n"] for record in driver.read("all")] == [6]


@pytest.mark.parametrize(("timestamp", "time", "pairs"), [("end", 14_999, 0), ("last_record", 5000, 1)])
def test_a_session_joins_the_records_near_its_last_one_or_warns(timestamp, time, pairs, caplog):
    app, table = visits(session(GAP, timestamp=timestamp))
    orders = app.stream("orders", value=View, timestamp="at")
    orders.join(table.select("user", "n"), on="user", within=timedelta(seconds=1), prefix="visit_").to("pairs")
    driver = TestDriver(app, now_ms=NOW)
    for view in View("ann", 1000), View("ann", 5000), View("bob", 14_000), View("bob", 16_000):
        driver.put("orders", view)
        driver.send("views", view)
    assert [record.timestamp for record in driver.read("out")] == [time]
    assert len(driver.read("pairs")) == pairs
    assert ("timestamp='last_record'" in caplog.text) == (not pairs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("window", "columns"), [(session(GAP), {}), (session(GAP), {"times": collect("at")}), (sliding(GAP), {})], ids=repr
)
def test_emit_record_equals_a_commit_for_each_record(window, columns, monkeypatch):
    monkeypatch.setattr(base, "_ROUNDS_AT_ONCE", 2)
    apart, together = (
        TestDriver(visits(window, emit, 9 * GAP, **columns)[0], now_ms=NOW) for emit in ("update", "record")
    )
    for user, second in zip("aabaab", [1, 15, 3, 8, 8, 4], strict=True):
        apart.send("views", View(user, second * 1000))
        together.put("views", View(user, second * 1000))
    outputs = []
    for driver in apart, together:
        driver.advance(30 * GAP)
        records = sorted(driver.read("out"), key=lambda record: record.key)
        outputs.append([(record.value, record.headers) for record in records])
    assert outputs[0] == outputs[1]
