"""Sessions and sliding windows equal a batch model, and keep bounded state."""

import builtins
import random
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import msgspec
import pytest

from moldau.streams import (
    App,
    StateMismatch,
    TaskFailed,
    TestDriver,
    collect,
    count,
    last,
    mean,
    session,
    sliding,
    sum,
)
from moldau.streams.aggregation.session_sliding import fragments, numbered_parts, rows_ahead, timelines
from tests.support.scale import seed_range
from tests.support.separate_tasks import SeparateTasksDriver

NOW = 1_700_000_000_000
SEEDS = seed_range("dynamic_windows", test=2, prove=300)[1:]  # seed 0 has no idleness and no early results


class Bid(msgspec.Struct):
    user: str | None
    at: int
    price: int = 1


def ms(number):
    return timedelta(milliseconds=number)


def counting(window, *, source=None, **options):
    app = App("app")
    bids = app.stream("bids", value=Bid, timestamp="at", **(source or {}))
    table = bids.group_by("user").window(window, **options).aggregate("t", n=count(), total=sum("price"))
    table.to("out")
    return app, table


def results(driver):
    rows = [(each.json(), [name.removeprefix("moldau.") for name, _ in each.headers]) for each in driver.read("out")]
    return [(row["window_start"], row["window_end"], row["n"], *headers) for row, headers in rows]


def play(seed, window, reach, monkeypatch):
    """Returns the output, and for each user the time, price and first open time of the records that are not late."""
    monkeypatch.setattr(timelines, "_PAGE_ENTRIES", 1 + seed % 2)
    monkeypatch.setattr(timelines, "_TIMERS_PER_RECORD", 2)
    monkeypatch.setattr(numbered_parts, "_DIRECT_ROWS", seed % 4 * 10)
    monkeypatch.setattr(fragments, "_ROWS_MIN", [2, 1000, 4][seed % 5 % 3])
    monkeypatch.setattr(rows_ahead, "ROWS_MIN", 1)
    random_ = random.Random(seed)
    idles = seed % 2 == 1
    grace = random_.choice([0, 5, 60])
    emit = ["close", ["update", "record"][seed // 6 % 2], ms(20)][seed % 3]
    app, table = counting(window, grace=ms(grace), emit=emit, source={"idle": ms(10) if idles else None})
    table.late.to("late")
    if is_regrouped := seed % 3 < 2:
        table.group_by("user").aggregate("all", n=sum("n"), windows=count()).to("all")
    driver = TestDriver(app, partitions=2, now_ms=NOW)
    accepted = defaultdict(list)
    late = []
    times = [0, 0]
    for step in range(50):
        partition = random_.randrange(2)
        user = random_.choice("aab")
        at = max(0, step * 6 - random_.choice([0, random_.randrange(40)]))
        price = random_.randrange(100)
        times[partition] = max(times[partition], at)
        if at + reach + grace <= times[partition]:
            late.append(at)
        else:
            accepted[user].append((at, price, max(at, times[partition] - grace)))
        driver.put("bids", Bid(user, at, price), partition=partition)
        if random_.random() < 0.25:
            driver._clock.is_lagging = step % 4 > 0
            driver.advance(ms(random_.choice([0, 0, 40])))
            assert set(driver.dropped) <= {"late"}
            if random_.random() < 0.3:
                driver.restart()
    for partition in range(2):
        driver.send("bids", Bid(None, 1000), partition=partition)
    driver.advance(ms(20))
    assert sorted(each.json()["at"] for each in driver.read("late")) == sorted(late)
    state = {(each.partition, each.key): each.value for each in driver.read("app-t-changelog")}
    assert {key for (_, key), value in state.items() if value} <= {b"checkpoint", b"kr"}
    output = [(each.json(), dict(each.headers)) for each in driver.read("out")]
    assert (emit != "close") >= any("moldau.early" in headers for _, headers in output)
    if not idles:
        assert all("moldau.early" in headers for _, headers in output if headers)
    if is_regrouped:
        closed = [(user, value[0]) for (user, _, _), value in standing(output, retracts=False).items()]
        assert {each.key.decode(): each.json() for each in driver.read("all")} == {
            user: {"user": user, "n": builtins.sum(sizes), "windows": len(sizes)}
            for user in accepted
            for sizes in [[n for each, n in closed if each == user]]
        }
    return output, accepted


def standing(output, *, retracts):
    """The results that a reader holds in the end. With `retracts`, none may be replaced without being retracted."""
    found = {}
    for row, headers in output:
        key = (row["user"], row["window_start"], row["window_end"])
        value = (row["n"], row["total"])
        is_early = "moldau.early" in headers
        if "moldau.retraction" in headers:
            assert found.pop(key) == (*value, is_early)
            continue
        if key in found and not found[key][2]:
            assert not retracts
            assert "moldau.revision" in headers
        found[key] = (*value, is_early)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.old_defaults
def test_sessions_equal_a_model_under_any_batching_idleness_and_restart(seed, monkeypatch):
    output, accepted = play(seed, session(ms(10)), 10, monkeypatch)
    expected = {}
    for user, records in accepted.items():
        runs = []
        for record in sorted(records):
            if runs and record[0] - runs[-1][-1][0] < 10:
                runs[-1].append(record)
            else:
                runs.append([record])
        for run in runs:
            expected[user, run[0][0], run[-1][0] + 10] = (len(run), total(run), False)
    assert standing(output, retracts=True) == expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.old_defaults
def test_sliding_windows_equal_a_model_under_any_batching_idleness_and_restart(seed, monkeypatch):
    size = 30
    per_record = seed % 5 == 2
    output, accepted = play(seed, sliding(ms(size), per_record=per_record), size + 1, monkeypatch)
    expected = {}
    for user, records in accepted.items():
        for end in {each[2] for each in records} | {each[0] + size + 1 for each in records if not per_record}:
            if content := [each for each in records if each[2] <= end <= each[0] + size]:
                expected[user, end - size, end] = (len(content), total(content), False)
    assert standing(output, retracts=False) == expected


def total(records):
    return builtins.sum(price for _, price, _ in records)


def test_a_record_between_two_closed_sessions_retracts_both():
    app, _ = counting(session(ms(10_000)), grace=ms(20_000))
    driver = TestDriver(app)
    for at in (0, 15_000):
        driver.send("bids", Bid("a", at))
    driver.advance(timedelta(minutes=1))
    driver.restart()
    driver.send("bids", Bid("a", 8000))
    driver.advance(timedelta(minutes=1))
    first, second = (0, 10_000, 1), (15_000, 25_000, 1)
    assert results(driver) == [
        first,
        second,
        (*first, "retraction"),
        (*second, "retraction"),
        (0, 25_000, 3, "revision"),
    ]


@pytest.mark.parametrize(("idle", "closes_at"), [(ms(5000), 10), (None, 20)])
@pytest.mark.old_defaults
def test_a_session_closes_at_its_end_or_without_idleness_when_it_is_final(idle, closes_at):
    driver = TestDriver(counting(session(ms(10)), source={"idle": idle})[0])
    for bid in (Bid("a", 0), Bid(None, closes_at - 1)):
        driver.send("bids", bid)
    assert results(driver) == []
    driver.send("bids", Bid(None, closes_at))
    assert [(each.key, each.timestamp) for each in driver.read("out")] == [(b"a", 9)]


@pytest.mark.parametrize("window", [session(ms(10)), sliding(ms(10))])
@pytest.mark.parametrize("limit", [{"revise_for": ms(1000)}, {"revise_bytes": 0}])
@pytest.mark.old_defaults
def test_state_for_corrections_is_bounded(window, limit):
    driver = TestDriver(counting(window, **limit)[0])
    driver.send("bids", Bid("a", 5))
    for _ in range(2):
        driver.advance(ms(6000))
    driver.restart()
    driver.send("bids", Bid("a", 6))
    assert [each[2:] for each in results(driver)] == [(1,)]
    assert driver.dropped == {"expired": 1}
    assert list(driver._engine.operators["t", 0].state.reader().keys()) == []


@pytest.mark.slow
def test_a_large_batch_travels_as_fragments_whose_records_are_all_counted():
    driver = SeparateTasksDriver(counting(session(ms(1000)), revise_bytes=0)[0])
    for _ in range(2):
        for at in range(600):
            driver.put("bids", Bid(None if at == 7 else "a", at))
        driver.advance(timedelta(minutes=1))
    assert (results(driver), driver.dropped) == ([(0, 1599, 599)], {"null-key": 2, "expired": 599})
    assert max(len(each.value) for each in driver.read("app-t-repartition")) < 5000


def test_a_session_can_use_processing_time():
    driver = TestDriver(counting(session(ms(1000)), time="processing")[0], now_ms=NOW, strict_clock=True)
    for at, pause in ((NOW * 2, 999), (0, 1000), (0, 1000)):
        driver.send("bids", Bid("a", at))
        driver.advance(ms(pause))
    assert results(driver) == [(NOW, NOW + 1999, 2), (NOW + 1999, NOW + 2999, 1)]


@pytest.mark.parametrize("window", [session(ms(100)), sliding(ms(100), per_record=True)])
def test_a_reduce_sees_records_in_the_order_of_time(window, monkeypatch):
    monkeypatch.setattr(numbered_parts, "_DIRECT_ROWS", 0)
    app = App("app")
    app.stream("words", value=str).group_by_key().window(window, grace=ms(9)).reduce("t", lambda a, b: a + b).to("out")
    driver = TestDriver(app)
    for at in (2, 1, 3, 4, 5, 6, 7):
        (driver.send if at == 3 else driver.put)("words", str(at), key="k", at=at)
    driver.advance(timedelta(minutes=1))
    assert driver.read("out")[-1].value == b"1234567"


def test_a_record_that_overflows_a_session_fails_alone():
    def run(errors):
        driver = TestDriver(counting(session(ms(10)), source={"errors": errors})[0])
        for at, price in enumerate([1 << 62, 1 << 62, 1]):
            driver.put("bids", Bid("a", at, price))
        driver.advance(timedelta(minutes=1))
        return driver

    driver = run("skip")
    assert (results(driver), driver.dropped) == ([(0, 12, 2)], {"broken": 1})
    with pytest.raises(TaskFailed, match="bids-0, offset 1: an aggregate of table t overflows"):
        run("stop")


class Sale(msgspec.Struct):
    shop: int
    day: datetime
    price: Decimal


@pytest.mark.parametrize("window", [session(ms(10)), sliding(ms(10), per_record=True)])
def test_dynamic_windows_support_other_aggregates_and_field_types(window):
    app = App("app")
    day = datetime(2024, 1, 1, tzinfo=UTC)
    sales = app.stream("sales", value=Sale).group_by("shop", "day").window(window)
    sales.aggregate("t", total=sum("price"), mean=mean("shop"), prices=collect("price"), last=last()).to("out")
    driver = TestDriver(app)
    for at, price in ((1, "1.50"), (2, "2")):
        driver.send("sales", Sale(7, day, Decimal(price)), at=at)
        driver.restart()
    operator = driver._engine.operators["t", 0].state.reader()
    (key,) = operator.keys()
    assert operator.windows(key).row(-1, named=True)["total"] == Decimal("3.5")
    assert operator.windows(key, since=100).is_empty()
    driver.advance(timedelta(minutes=1))
    row = driver.read("out")[-1].json()
    assert (row["shop"], row["day"], row["mean"], row["prices"]) == (7, "2024-01-01T00:00:00Z", 7, ["1.50", "2"])
    assert row["last"]["price"] == "2"


def test_another_gap_is_rejected():
    driver = TestDriver(counting(session(ms(10)))[0])
    driver.send("bids", Bid("a", 1))
    driver._plan = counting(session(ms(20)))[0].plan()
    with pytest.raises(StateMismatch, match="session"):
        driver.restart()


def test_stored_parts_of_another_type_stop_a_program_that_skips_errors():
    def summing(kind):
        app = App("app")
        numbers = app.stream("numbers", value=kind, errors="skip").group_by_key()
        numbers.window(session(ms(10))).aggregate("t", total=sum("value"))
        return app

    driver = TestDriver(summing(float))
    driver.send("numbers", 1.5, key="k")
    driver._plan = summing(int).plan()
    driver.restart()
    with pytest.raises(StateMismatch, match="another type"):
        driver.send("numbers", 1, key="k")


def test_session_state_has_its_known_stored_bytes():
    driver = TestDriver(counting(session(ms(10)))[0])
    driver.send("bids", Bid("a", 1, 5))
    stored = {each.key: each.value for each in driver.read("app-t-changelog")}
    assert stored[b"kka"] == bytes.fromhex("9791970b01c403920105000090c00bc40090cf4000000000000000d3c00000000000000000")
    assert stored[b"kc\x80\0\0\0\0\0\0\x0ba"] == bytes.fromhex("91920bc40161")
