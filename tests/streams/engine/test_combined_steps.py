"""Every step runs once per commit for all partitions, and gives the results that each partition would give alone."""

import random
from collections import defaultdict
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, count, record_timestamp, running, session, sliding
from moldau.streams.engine.stages import operator_stage
from moldau.streams.execution.work_budget import WorkBudget

SECOND = timedelta(seconds=1)
PARTITIONS = 4


class Event(msgspec.Struct):
    user: str
    id: int


def remember(event, ctx):
    ctx.state = event.id
    ctx.set_timer(ctx.time + 300)
    ctx.emit(event)


def remind(ctx):
    ctx.emit(Event(ctx.key, -ctx.state))


async def same(event: Event) -> Event:
    return event


def other(app):
    return app.stream("other", value=Event)


STEPS = {
    "processor": lambda events, _: events.group_by("user").process(
        "step", remember, on_timer=remind, state=int, value=Event
    ),
    "deduplicate": lambda events, _: events.deduplicate("user", within=SECOND / 4),
    "merge": lambda events, app: events.merge(other(app)),
    "lookup": lambda events, app: events.join(
        other(app).group_by("user").aggregate("seen", n=count()), on="user", prefix="seen_", how="left"
    ),
    "session": lambda events, _: events.group_by("user").window(session(SECOND / 4)).aggregate("step", n=count()),
    "sliding": lambda events, _: events.group_by("user").window(sliding(SECOND / 4)).aggregate("step", n=count()),
    "join": lambda events, app: events.join(other(app), "user", within=SECOND / 4, prefix="other_", how="outer"),
    "asof": lambda events, app: events.join_asof(other(app), prefix="other_", grace=SECOND / 4),
    "over": lambda events, _: events.over(
        "step", {"n": running(count())}, group_by="user", order_by=record_timestamp()
    ),
    "async": lambda events, _: events.map(same),
}


def driver_of(step):
    app = App("app")
    STEPS[step](app.stream("events", value=Event), app).to("out")
    return TestDriver(app, partitions=PARTITIONS)


def put_events(driver, dice, first, size):
    topics = list(driver._plan.sources)
    for number in range(first, first + size):
        user = f"user-{dice.randrange(16)}"
        driver.put(dice.choice(topics), Event(user, number), key=user, at=driver.now_ms + 20 * number)


def results_by_key(step):
    driver = driver_of(step)
    dice = random.Random(step)
    for first in range(0, 120, 40):
        put_events(driver, dice, first, 40)
        driver.run()
    driver.advance(60 * SECOND)
    results = defaultdict(list)
    for record in driver.read("out"):
        results[record.key].append(record[1:3])
    return results, driver.dropped


@pytest.mark.slow
@pytest.mark.parametrize("step", STEPS)
def test_a_commit_that_runs_out_of_time_leaves_each_partition_its_own_work(step, monkeypatch):
    with monkeypatch.context() as alone:
        alone.setattr(operator_stage, "COMBINED_ROWS", -1)
        expected = results_by_key(step)
    assert len(expected[0]) > PARTITIONS
    monkeypatch.setattr("moldau.streams.execution.work_budget._TIGHT_ROWS", 7)
    begin = WorkBudget.begin
    monkeypatch.setattr(WorkBudget, "begin", lambda budget, **_: begin(budget, is_tight=True))
    assert results_by_key(step) == expected


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.old_defaults
def test_a_step_runs_once_for_all_partitions_and_not_at_all_without_work(step, monkeypatch):
    driver = driver_of(step)
    put_events(driver, random.Random(1), 0, 40)
    driver.run()
    runs = []
    advance = operator_stage.OperatorStage._advance

    def note_run(stage, tasks, inputs, now_ms):
        if not stage.plan.what.emits_versions:  # The versions of a looked-up table are computed for each partition.
            runs.append((len(tasks), bool(inputs)))
        advance(stage, tasks, inputs, now_ms)

    monkeypatch.setattr(operator_stage.OperatorStage, "_advance", note_run)
    put_events(driver, random.Random(2), 40, 40)
    driver.run()
    assert {size for size, has_rows in runs if has_rows} == {PARTITIONS}
    for _ in range(2):  # Results that appeared while the input was idle can be revised for a day.
        driver.advance(timedelta(days=2))
    runs.clear()
    driver._engine.commit(driver.now_ms)
    assert runs == []


@pytest.mark.slow
def test_a_function_that_becomes_slow_gets_few_rows_before_the_commit_may_end():
    app = App("app")
    sizes = []
    app.stream("events", value=Event).map(same).map(lambda event: event, value=Event).to("out")
    driver = TestDriver(app, partitions=PARTITIONS)
    put_events(driver, random.Random(1), 0, 400)
    driver.run()
    (stage,) = (stage for stage in driver._engine._stages.values() if isinstance(stage, operator_stage.OperatorStage))
    emit = stage._services.emit
    stage._services.emit = lambda frame, values: (sizes.append(frame.height), emit(frame, values))
    put_events(driver, random.Random(2), 400, 200)
    driver.run()
    assert (sizes[0] <= 16, sum(sizes)) == (True, 200)


@pytest.mark.parametrize("has_lookup", [False, True])
def test_a_merge_without_order_keeps_the_order_of_each_input_partition(has_lookup):
    app = App("app")
    merged = app.stream("events", value=Event).merge(other(app), ordered=False)
    if has_lookup:
        users = app.table("users", value=Event).filter(col("id") > 0)
        merged = merged.join(users, on="user", prefix="user_", how="left", name="join")
    merged.to("out")
    driver = TestDriver(app, partitions=PARTITIONS)
    chance = random.Random(1)
    origins = {}
    for number in range(300):
        user = f"user{chance.randrange(6)}"
        topic, partition = chance.choice(["events", "other"]), chance.randrange(PARTITIONS)
        origins[number] = topic, partition, user
        driver.put(topic, Event(user, number), key=user, partition=partition, at=chance.randrange(1000))
        if number % 100 == 99:
            driver.run()
    ids = [record.json()["id"] for record in driver.read("out")]
    # The sort is stable, so it keeps the order of the records with the same origin.
    assert sorted(ids, key=origins.get) == sorted(origins, key=origins.get)
