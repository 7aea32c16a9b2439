"""`map_batches` sends records to an async function in batches."""

import asyncio
import random
from datetime import timedelta

import numpy as np
import pytest

from moldau.streams import App, TaskFailed, TestDriver
from moldau.streams import sum as sum_of
from moldau.streams.dsl.async_batches import AsyncBatchNode, Batching
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.operators.async_batches import BatchCaller
from moldau.streams.operators.async_caller import AsyncCall


def driver_of(function, numbers, *, partitions=1, source=None, **options):
    app = App("app")
    app.stream("in", value=int, **(source or {})).map_batches(function, **options).to("out")
    driver = TestDriver(app, partitions=partitions)
    for number in numbers:
        driver.put("in", number, key=str(number % 7))
    driver.run()
    return driver


def values(driver, topic="out"):
    return [record.json() for record in driver.read(topic)]


def caller_of(function, batching, sleep=asyncio.sleep):
    return BatchCaller(AsyncBatchNode("step", "map", function, 4, 60_000, 0, batching), UserLoop(sleep=sleep), list)


def calls_of(*numbers):
    return [AsyncCall(None, number, 1, b"", 0) for number in numbers]


@pytest.mark.parametrize("partitions", [1, 5])
def test_results_keep_their_order_although_batches_overlap(partitions):
    dice = random.Random(1)
    running = []
    seen = []

    async def double(numbers: list[int]) -> list[int]:
        running.append(numbers)
        seen.append((len(numbers), len(running)))
        for _ in range(dice.randrange(20, 60)):
            await asyncio.sleep(0)
        running.remove(numbers)
        return [2 * number for number in numbers]

    driver = driver_of(double, range(205), partitions=partitions, size=10, concurrency=3)
    records = driver.read("out")
    for key in range(7):
        results = [record.json() for record in records if record.key == b"%d" % key]
        assert results == [2 * number for number in range(key, 205, 7)]
    assert tuple(map(max, zip(*seen, strict=True))) == (10, 3)
    assert sum(size for size, _ in seen) == 205


def test_only_the_bad_records_of_a_batch_fail():
    sizes = []

    async def invert(numbers: list[int]) -> list[int | ValueError]:
        sizes.append(len(numbers))
        results = [ValueError("unlucky") if number == 13 else 100 // number for number in numbers]
        numbers.clear()
        return results

    driver = driver_of(invert, range(16), source={"dead_letters": "dead"}, retries=1)
    assert values(driver, "dead") == [0, 13]
    assert values(driver) == [100 // number for number in range(1, 16) if number != 13]
    assert sizes == [16, 8, 8, 4, 4, 2, 2, 1, 1]


def test_an_outage_splits_a_batch_only_once():
    sizes = []

    async def flaky(numbers: list[int]) -> list[int]:
        sizes.append(len(numbers))
        if len(sizes) < 6:
            raise ConnectionError
        return numbers

    assert values(driver_of(flaky, range(8), retries=3)) == list(range(8))
    assert sizes == [8, 4, 4, 4, 4, 4, 4]


@pytest.mark.parametrize("seed", range(20))
def test_exactly_the_bad_records_fail_however_many_there_are(seed):
    dice = random.Random(seed)
    bad = set(dice.sample(range(40), dice.choice([1, 2, 5, 40])))

    async def check(numbers: list[int]) -> list[int]:
        if bad.intersection(numbers):
            raise ValueError("bad")
        return numbers

    options = {"retries": dice.randrange(3), "size": dice.choice([1, 3, 25])}
    driver = driver_of(check, range(40), source={"dead_letters": "dead"}, **options)
    assert (values(driver, "dead"), values(driver)) == (sorted(bad), sorted(set(range(40)) - bad))


def test_vectors_may_be_lists_or_arrays():
    async def embed(numbers: list[int]) -> list[list[float]]:
        return np.outer(numbers, [1, 0.5]).astype(np.float32)

    async def rows(numbers: list[int]) -> list[dict]:
        return [{"vector": row, "best": row.argmax()} for row in await embed(numbers)]

    assert values(driver_of(embed, [1, 2])) == [[1.0, 0.5], [2.0, 1.0]]
    assert values(driver_of(rows, [2])) == [{"vector": [2.0, 1.0], "best": 0}]


@pytest.mark.parametrize(
    ("result", "message"), [([], "but gave 0 for 1"), (None, "not NoneType"), ({"a": 1}, "not dict"), ("a", "not str")]
)
def test_results_that_cannot_be_matched_by_position_stop_the_program(result, message):
    async def wrong(_numbers) -> list[int]:
        return result

    with pytest.raises(TaskFailed, match=f"in-0, offset 0: .*wrong must return .*{message}"):
        driver_of(wrong, range(3))


def test_a_changed_row_of_a_table_retracts_its_stored_result():
    calls = []

    async def number_calls(rows: list[int]) -> list[int]:
        calls.extend(rows)
        return [100 * len(calls) + row for row in rows]

    app = App("app")
    app.table("in", value=int).map_batches(number_calls).group_all().aggregate("total", sum=sum_of("value")).to("out")
    driver = TestDriver(app)
    driver.send("in", 1, key="a")
    driver.restart()
    driver.send("in", 2, key="a")
    assert (calls, values(driver)[-1]["sum"]) == ([1, 2], 202)


def test_a_batch_collects_the_records_of_several_partitions_until_it_is_due():
    batches = []
    waits = []

    async def run():
        is_due = asyncio.Event()

        async def sleep(seconds):
            waits.append(seconds)
            await is_due.wait()

        async def note(numbers):
            batches.append(numbers)
            return numbers

        caller = caller_of(note, Batching(3, 2000, None), sleep)
        parts = calls_of(1, 2), calls_of(3, 4), calls_of(5)
        tasks = [asyncio.create_task(caller.call_all(calls, expects_more=True)) for calls in parts]
        await tasks[0]
        assert batches == [[1, 2, 3]]
        tasks[1].cancel()  # This partition is revoked, but the other one still needs the batch.
        is_due.set()
        await tasks[2]
        return parts[2][0].outcome

    assert asyncio.run(run()) == [5]
    assert (batches, set(waits)) == ([[1, 2, 3], [4, 5]], {2.0})


def test_a_batch_that_nobody_needs_is_cancelled():
    async def run():
        started = asyncio.Event()
        ended = []

        async def hang(numbers):
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.append(numbers)

        task = asyncio.create_task(caller_of(hang, Batching(1, 0, None)).call_all(calls_of(1), expects_more=True))
        await started.wait()
        task.cancel()
        await asyncio.wait([task])
        return ended

    assert asyncio.run(run()) == [[1]]


def test_the_rate_limit_spaces_all_calls_including_those_of_a_split_batch():
    waits = []

    async def sleep(seconds):
        waits.append(round(seconds / 1000))

    async def invert(numbers):
        return [1 / number for number in numbers]

    asyncio.run(caller_of(invert, Batching(2, 0, 0.001), sleep).call_all(calls_of(0, 1), expects_more=True))
    assert waits == [0, 0, 1, 2]  # the batch's deadline, and three calls


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"size": 0}, "size must be an int from 1"),
        ({"rate_limit": 0}, "rate_limit must be a positive number"),
        ({"rate_limit": float("nan")}, "rate_limit must be a positive number"),
        ({"within": 5}, "within"),
        ({"batch_size": 5}, "unexpected keyword argument 'batch_size'"),
    ],
)
def test_bad_arguments_are_rejected_at_once(options, message):
    async def same(numbers: list[int]) -> list[int]:
        return numbers

    with pytest.raises((TypeError, ValueError), match=message):
        App("app").stream("in", value=int).map_batches(same, **options)


def test_a_plain_function_is_rejected():
    with pytest.raises(TypeError, match="needs an `async def`"):
        App("app").stream("in", value=int).map_batches(sorted, within=timedelta(0))
