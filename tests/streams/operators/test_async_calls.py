"""`async def` functions in `map`, `flat_map` and `filter`."""

import asyncio
import random
import threading
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from moldau.streams import App, TaskFailed, TestDriver
from moldau.streams.execution.user_loop import UserLoop


def values(driver, topic="out"):
    return [each.json() for each in driver.read(topic)]


def test_calls_overlap_up_to_the_limit_but_not_for_one_key_and_results_keep_their_order():
    dice = random.Random(1)
    running = []
    most = Counter()

    async def double(number: int) -> int:
        running.append(number % 7)
        most["all"] = max(most["all"], len(running))
        most["one key"] = max(most["one key"], running.count(number % 7))
        for _ in range(dice.randrange(5, 40)):
            await asyncio.sleep(0)
        running.remove(number % 7)
        return 2 * number

    app = App("app")
    app.stream("in", value=int).map(double, concurrency=4).to("out")
    driver = TestDriver(app)
    numbers = sorted(range(100), key=lambda number: (number // 21, number % 7))
    for number in numbers:
        driver.put("in", number, key=str(number % 7), at=number)
    driver.run()
    assert [each[:3] for each in driver.read("out")] == [(b"%d" % (n % 7), b"%d" % (2 * n), n) for n in numbers]
    assert most == {"all": 4, "one key": 1}


def test_the_functions_share_one_loop_with_the_lifespan_also_when_the_test_runs_in_a_loop():
    app = App("app")
    events = []
    loops = set()

    @app.lifespan
    async def client():
        events.append("opened")
        loops.add(asyncio.get_running_loop())
        yield
        events.append("closed")

    async def is_odd(number):
        loops.add(asyncio.get_running_loop())
        return number % 2

    async def twice(number) -> AsyncIterator[int]:
        yield number
        yield -number

    app.stream("in", value=int).filter(is_odd).flat_map(twice).to("out")

    async def test():
        driver = TestDriver(app)
        for number in (1, 2, 3):
            driver.send("in", number)
            driver.restart()
        assert events == ["opened"]
        driver.close()
        return values(driver)

    assert asyncio.run(test()) == [1, -1, 3, -3]
    assert (events, len(loops)) == (["opened", "closed"], 1)


def test_a_lifespan_that_fails_stops_the_start():
    app = App("app")
    app.stream("in", value=int)

    @app.lifespan
    async def pool():
        raise ConnectionError("no database")
        yield

    with pytest.raises(ConnectionError, match="no database"):
        TestDriver(app)


def test_a_call_is_retried_and_then_follows_the_error_policy():
    attempts = Counter()

    async def fetch(what: str) -> int:
        attempts[what] += 1
        if what == "hangs":
            await asyncio.Event().wait()
        if what == "exits":
            raise SystemExit
        if what == "fails" or attempts[what] < 3:
            raise asyncio.CancelledError
        return 1

    def driver_of(**errors):
        app = App("app")
        app.stream("in", value=str, **errors).map(fetch, retries=2, timeout=timedelta(milliseconds=10)).to("out")
        return TestDriver(app)

    driver = driver_of(dead_letters="dead")
    for what in ("hangs", "flaky", "fails", "exits"):
        driver.put("in", what)
    driver.run()
    assert (values(driver), set(attempts.values())) == ([1], {3})
    assert [each.value for each in driver.read("dead")] == [b"hangs", b"fails", b"exits"]
    with pytest.raises(TaskFailed, match="in-0, offset 0: fetch did not finish within 10 ms"):
        driver_of().send("in", "hangs")


@pytest.mark.old_defaults
def test_commits_do_not_wait_for_a_call_and_a_restart_repeats_it(monkeypatch):
    started = threading.Event()
    cancelled = threading.Event()

    async def hang_once(number: int) -> int:
        if not started.is_set():
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.set()
        return number

    monkeypatch.setattr("moldau.streams.operators.async_calls._STARTED_MAX", 1)
    app = App("app")
    app.stream("in", value=int).map(hang_once, concurrency=1, timeout=timedelta(hours=1)).to("out")
    driver = TestDriver(app)
    for number in range(20):
        driver.put("in", number)
    with monkeypatch.context() as patch:  # as a worker does: commit without waiting
        patch.setattr(driver._clock.user_loop, "wait", lambda: None)
        patch.setattr(type(driver._engine), "has_more_work", False)
        driver.run()
    assert started.wait(60)
    assert (values(driver), driver._engine.backlogged()) == ([], [("app-in-async-repartition", 0)])
    driver.restart()
    assert cancelled.wait(60)
    driver.run()
    assert values(driver) == list(range(20))


def test_mistakes_are_found_when_the_program_is_built():
    async def same(number: int) -> int:
        return number

    numbers = App("app").stream("in", value=int)
    with pytest.raises(TypeError, match="retries= needs an `async def` function"):
        numbers.map(abs, value=int, retries=3)
    with pytest.raises(TypeError, match="unexpected keyword argument 'retry'"):
        numbers.map(same, retry=3)
    with pytest.raises(ValueError, match="concurrency must be an int of at least 1"):
        numbers.map(same, concurrency=0)


@pytest.mark.slow
def test_the_loop_can_be_closed_from_its_own_thread():
    ended = threading.Event()

    @asynccontextmanager
    async def lifespan():
        yield
        ended.set()

    async def close():
        loop.close()

    loop = UserLoop([lifespan])
    loop.start()
    loop.submit(close())
    assert ended.wait(30)
