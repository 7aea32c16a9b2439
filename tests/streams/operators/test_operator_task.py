"""What every operator can rely on, shown with one that holds records until the watermark has passed them."""

import random
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal

import msgspec
import polars as pl
import pytest

from moldau.core.protocol.partitioner import partition_of
from moldau.streams import App, StateMismatch, Stream, TaskFailed, TestDriver, col, count, tumbling
from moldau.streams.columnar.batch import KEY, TIME
from moldau.streams.columnar.keys import group_keys, partitions_of
from moldau.streams.columnar.serde import key_of
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, add_operator
from moldau.streams.execution.operator import GROUP_KEY, VALUE, PartitionOperator
from moldau.streams.operators.factory import OPERATORS
from moldau.streams.state.keyed_store import key_time, time_key
from tests.support.scale import prove_after_first
from tests.support.separate_tasks import SeparateTasksDriver


class Event(msgspec.Struct):
    user: int | None
    at: int
    text: str = ""


@dataclass(frozen=True, eq=False)
class HoldNode(OperatorNode):
    version: int = 1

    @property
    def shape(self):
        return f"held records {self.version}"


class Hold(PartitionOperator):
    def __init__(self, node, context):
        self.context = context

    def add(self, sender, frame):
        for key, time, value in frame.select(GROUP_KEY, TIME, VALUE).iter_rows():
            assert partition_of(key, 3) == self.context.partition
            self.context.store.put(time_key(time) + key, value)

    def advance(self, progress, now_ms):
        due = list(self.context.store.range(b"", time_key(progress.combined.shown)))
        for key, _ in due:
            self.context.store.delete(key)
        frame = pl.DataFrame(
            [(key[8:], key_time(key), value) for key, value in due],
            {KEY: pl.Binary, TIME: pl.Int64, VALUE: pl.Binary},
            orient="row",
        )
        self.context.emit(frame, self.context.values(0, frame))
        return progress.combined


@pytest.fixture(autouse=True)
def _hold(monkeypatch):
    monkeypatch.setitem(OPERATORS, HoldNode, Hold)


def held(app, version=1, **options):
    streams = [app.stream(topic, value=Event, timestamp="at", idle=None, **options) for topic in ("a", "b")]
    inputs = [OperatorInput(each._step, [col("user")]) for each in streams]
    step = add_operator(HoldNode("held", version), streams[0]._step.value, inputs, is_updating=False)
    return Stream(step, app._register)


def finish(driver, at):
    for topic in ("a", "b"):
        for partition in range(3):
            driver.put(topic, Event(None, at), partition=partition)
    driver.run()


@pytest.mark.parametrize("seed", prove_after_first(range(3)))
@pytest.mark.old_defaults
def test_the_watermark_of_all_inputs_passes_through_to_a_window_across_restarts(seed):
    random_ = random.Random(seed)
    app = App("app")
    counts = held(app).group_by_key().window(tumbling(timedelta(milliseconds=20))).aggregate("counts", n=count())
    counts.to("out")
    driver = TestDriver(app, partitions=3)
    expected = {}
    for at in range(60):
        user = random_.randrange(4)
        driver.put(random_.choice("ab"), Event(user, at), partition=random_.randrange(3))
        expected[str(user), at // 20 * 20] = expected.get((str(user), at // 20 * 20), 0) + 1
        if random_.random() < 0.2:
            driver.run()
            if random_.random() < 0.3:
                driver.restart()
    finish(driver, 100)
    results = [each.json() for each in driver.read("out")]
    assert sorted(((each["key"], each["window_start"]), each["n"]) for each in results) == sorted(expected.items())
    assert driver.dropped["null-key"] == 6


@pytest.mark.parametrize(("ahead", "behind"), [("a", "b"), ("b", "a")])
def test_the_watermark_waits_for_the_slowest_input(ahead, behind):
    app = App("app")
    held(app).to("out")
    driver = TestDriver(app, partitions=3)

    def advance(topic, at):
        for partition in range(3):
            driver.put(topic, Event(None, at), partition=partition)
        driver.run()
        return [each.json()["at"] for each in driver.read("out")]

    driver.send(ahead, Event(1, 50))
    assert advance(behind, 10) == []
    assert advance(ahead, 100) == []
    assert advance(behind, 100) == [50]


def test_large_batches_are_split_into_records_that_a_broker_accepts():
    app = App("app")
    held(app).to("out")
    driver = SeparateTasksDriver(app, partitions=3)
    for at in range(40):
        driver.put("a", Event(1, at, "x" * (400_000 if at % 10 == 0 else 10)))
    finish(driver, 100)
    assert [each.json()["at"] for each in driver.read("out")] == list(range(40))
    assert max(len(each.value) for each in driver.read("app-held-repartition")) < 1 << 19


def test_a_failure_after_an_operator_names_it_and_other_state_is_rejected():
    app = App("app")
    held(app).map(lambda event: 1 // event.at, value=int).to("out")
    driver = TestDriver(app, partitions=3)
    driver.send("b", Event(7, 0))
    with pytest.raises(TaskFailed, match="the result for key b'7' of table held"):
        finish(driver, 100)
    changed = App("app")
    held(changed, version=2).to("out")
    driver._plan = changed.plan()
    with pytest.raises(StateMismatch, match="it holds held records 1, and the program needs held records 2"):
        driver.restart()


@pytest.mark.slow
def test_keys_and_partitions_of_columns_equal_those_of_single_values():
    random_ = random.Random(1)
    columns = {
        "int": [random_.choice([None, random_.randrange(-(10**6), 10**6)]) for _ in range(2000)],
        "other": [random_.randrange(10) for _ in range(2000)],
        "str": ["".join(random_.choices('aä\0"', k=random_.randrange(7))) for _ in range(2000)],
        "plain": [random_.choice([None, "", "a b", "ä/\x7f\u2028😀"]) for _ in range(2000)],
        "day": random_.choices([None, date.min, date(2024, 2, 29), date.max], k=2000),
        "price": random_.choices([None, *map(Decimal, ["0", "100", "-0.50", "0.000000001"])], k=2000),
        "whole": random_.choices([Decimal(0), Decimal(-100)], k=2000),
    }
    for names in ("int", "str", "int other", "str int", "int plain", "plain str", "day", "price", "whole day price"):
        frame = pl.DataFrame(columns).select(names.split())
        keys = group_keys(frame)
        assert keys.to_list() == [None if None in row else key_of(row) for row in frame.iter_rows()]
        assert group_keys(frame[:9]).equals(keys[:9])
        keys = keys.drop_nulls()[5:]
        assert partitions_of(keys[:9], 7).tolist() == partitions_of(keys, 7)[:9].tolist()
        assert partitions_of(keys, 7).tolist() == [partition_of(key, 7) for key in keys]
