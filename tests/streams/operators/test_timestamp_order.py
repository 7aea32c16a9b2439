"""`merge`, `deduplicate` and `process` equal a row-by-row model, under any batching, partitioning and restart."""

import random
from datetime import timedelta
from itertools import count

import msgspec
import pytest

from moldau.streams import App, TestDriver, tumbling
from moldau.streams import count as count_rows
from moldau.streams.execution.operator import VALUE
from moldau.streams.execution.work_budget import WorkBudget
from moldau.streams.state.formats.shuffle_format import frame_from_bytes
from tests.support.scale import seed_range

SEEDS = seed_range("order_seeds", test=2, prove=300)
END = 10_000
TOPICS = ("a", "b")


class Event(msgspec.Struct):
    user: int | None
    at: int
    number: int = -1


class Seen(msgspec.Struct):
    user: int
    timer: str | None
    at: int
    numbers: list[int]


def streams(app):
    return [app.stream(topic, value=Event, timestamp="at", idle=None) for topic in TOPICS]


def play(app, seed, *, disorder=8):
    """Returns the driver, and the events in the model's order with their stream times."""
    dice = random.Random(seed)
    partitions = dice.choice([1, 2])
    driver = TestDriver(app, partitions=partitions)
    ordered = []
    if seed % 3:  # a slow machine, on which the work of a commit does not fit into its time
        driver._clock.budget = WorkBudget(count(step=dice.choice([0.03, 0.1])).__next__)
    places = [(topic, partition) for topic in TOPICS for partition in range(partitions)]
    clocks = dict.fromkeys(places, 10)
    shown = dict.fromkeys(places, 0)
    for number in range(60):
        place = dice.choice(places)
        clocks[place] += dice.choice([0, 0, 1, 3, 10])
        event = Event(dice.randrange(4), clocks[place] - dice.choice([0, 0, disorder]), number)
        shown[place] = max(shown[place], event.at)
        ordered.append((shown[place], place, number, event))
        driver.put(place[0], event, key=str(event.user), partition=place[1])
        if dice.random() < 0.1:
            driver.run()
            if dice.random() < 0.4:
                driver.restart()
    for at in (END, END + 1):
        for topic, partition in places:
            driver.put(topic, Event(None, at), partition=partition)
    driver.run()
    return driver, [(time, event) for time, _, _, event in sorted(ordered)]


def by_user(values):
    return sorted((each for each in values if each.user is not None), key=lambda each: each.user)


def results(driver, kind):
    return by_user(each.decode(kind) for each in driver.read("out"))


@pytest.mark.parametrize("seed", SEEDS)
def test_merge_emits_records_in_timestamp_order(seed):
    app = App("app")
    first, second = streams(app)
    first.merge(second).to("out")
    driver, ordered = play(app, seed)
    assert results(driver, Event) == by_user(event for _, event in ordered)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_deduplicate_after_merge_matches_a_model(seed):
    app = App("app")
    first, second = streams(app)
    first.merge(second).deduplicate("user", within=timedelta(milliseconds=7)).to("out")
    driver, ordered = play(app, seed)
    kept = {}
    expected = []
    for time, event in ordered:
        if time - kept.get(event.user, -END) > 7:
            kept[event.user] = time
            expected.append(event)
    assert results(driver, Event) == by_user(expected)
    assert not [key for task in driver._engine.operators.values() for key, _ in task.store.range(b"e", b"j")]


def on_event(event, ctx):
    if ctx.state is None:
        ctx.state = []
        ctx.set_timer(ctx.time + 12, "flush")
    ctx.state.append(event.number)
    ctx.set_timer(ctx.time + 5)
    if event.number % 7 == 0:
        ctx.cancel_timer()
    if event.number % 3 == 0:
        ctx.emit(Seen(ctx.key, None, ctx.time, ctx.state))


def on_timer(ctx):
    ctx.emit(Seen(ctx.key, ctx.timer, ctx.time, ctx.state or []))
    if ctx.timer == "flush":
        ctx.state = None
    elif ctx.state and len(ctx.state) > 1:
        ctx.state.pop()
        ctx.set_timer(ctx.time + 2)


class ModelContext:
    """One key, with a timer list that is searched before each record."""

    def __init__(self, key, ttl):
        self.key = key
        self.state = None
        self.timers = {}
        self.emitted = []
        self.ttl = ttl
        self.stream_time = 0

    def set_timer(self, time, name=""):
        self.timers[name] = (max(time, self.stream_time), time, name)

    def cancel_timer(self):
        self.timers.pop("", None)

    def emit(self, seen):
        self.emitted.append(msgspec.structs.replace(seen, numbers=list(seen.numbers)))

    def move(self, stream_time):
        if self.ttl and stream_time - self.stream_time >= self.ttl:
            self.state = None
        self.stream_time = stream_time

    def fire(self, until):
        while self.timers and min(self.timers.values())[0] <= until:
            due, self.time, self.timer = min(self.timers.values())
            del self.timers[self.timer]
            self.move(due)
            on_timer(self)


def modelled(ordered, ttl=None):
    contexts = [ModelContext(user, ttl) for user in range(4)]
    for time, event in ordered:
        ctx = contexts[event.user]
        ctx.fire(time)
        ctx.move(time)
        ctx.time = event.at
        on_event(event, ctx)
    for ctx in contexts:
        ctx.fire(END)
    return [seen for ctx in contexts for seen in ctx.emitted]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_process_sees_events_and_timers_in_timestamp_order(seed):
    app = App("app")
    ttl = 4 if seed % 2 else None
    first, second = (each.group_by("user") for each in streams(app))
    options = {"state": list[int], "value": Seen, "ttl": ttl and timedelta(milliseconds=ttl)}
    first.cogroup(second).process("seen", on_event, on_timer=on_timer, **options).to("out")
    driver, ordered = play(app, seed)
    assert results(driver, Seen) == modelled(ordered, ttl)
    assert not [key for task in driver._engine.operators.values() for key, _ in task.store.range(b"")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS[1::2])
def test_steps_that_interleave_partitions_keep_the_order_and_the_watermark(seed):
    async def same(event: Event) -> Event:
        return event

    def note(event, ctx):
        ctx.emit(event)

    app = App("app")
    first, second = (each.map(same).group_by("user") for each in streams(app))
    noted = first.cogroup(second).process("noted", note, value=Event)
    noted.to("out")
    noted.group_by("user").window(tumbling(timedelta(milliseconds=10))).aggregate("n", n=count_rows()).to("counts")
    driver, ordered = play(app, seed, disorder=0)
    assert [(each.user, each.at) for each in results(driver, Event)] == sorted((e.user, e.at) for _, e in ordered)
    assert sum(each.json()["n"] for each in driver.read("counts")) == len(ordered)


@pytest.mark.old_defaults
def test_a_record_waits_for_a_quiet_input_until_that_is_idle():
    app = App("app")
    app.stream("a", value=str).merge(app.stream("b", value=str)).to("out")
    driver = TestDriver(app)
    driver.put("a", "first", at=1)
    driver.put("a", "third", key="k", at=3)
    driver.send("b", "second", at=2)
    assert [each[:3] for each in driver.read("out")] == [(None, b"first", 1), (None, b"second", 2)]
    driver.advance(timedelta(seconds=6))
    assert [each[:3] for each in driver.read("out")] == [(b"k", b"third", 3)]


def test_duplicates_are_counted_and_records_without_an_id_pass():
    app = App("app")
    app.stream("a", value=int).deduplicate(within=timedelta(hours=1)).to("out")
    driver = TestDriver(app)
    for number, key in enumerate(["k", None, "k", None]):
        driver.send("a", number, key=key)
    assert ([each.json() for each in driver.read("out")], driver.dropped) == ([0, 1, 3], {"duplicate": 1})


def test_the_updates_of_merged_tables_reach_a_topic_without_their_old_values():
    app = App("app")
    first, second = (
        each.group_by("user").aggregate(name, n=count_rows()).map(lambda row: row.n, value=int)
        for name, each in zip("xy", streams(app), strict=True)
    )
    first.merge(second).to("out")
    driver = TestDriver(app)
    for topic in "aab":
        driver.send(topic, Event(1, 5))
    assert [each.json() for each in driver.read("out")] == [1, 2, 1]


def test_a_corrected_result_keeps_its_revision_through_a_merge():
    app = App("app")
    windows = app.stream("a", value=Event, timestamp="at").group_by("user").window(tumbling(timedelta(seconds=1)))
    counts = windows.aggregate("n", n=count_rows())
    counts.merge(counts.filter(lambda _: False)).to("out")
    driver = TestDriver(app)
    for _ in range(2):
        driver.send("a", Event(1, 5))
        driver.advance(timedelta(minutes=1))
    found = [(each.json()["n"], dict(each.headers)) for each in driver.read("out")]
    assert found == [(1, {}), (2, {"moldau.revision": b"1"})]


def test_stored_queues_and_ids_stay_readable():
    app = App("app")
    app.stream("a", value=int, idle=None).deduplicate(within=timedelta(hours=1)).to("out")
    driver = TestDriver(app, partitions=2)
    for at, partition in ((5, 0), (7, 1), (9, 0)):
        driver.put("a", at, key="k", at=at, partition=partition)
    driver.run()
    stored = dict(entry for task in driver._engine.operators.values() for entry in task.store.range(b""))
    queue = bytes(14)  # input 0, partition 0, run 0
    assert frame_from_bytes(stored.pop(b"q" + queue + bytes.fromhex("8000000000000000")))[VALUE].to_list() == [b"9"]
    assert stored.pop(b"Q" + queue) == bytes.fromhex("98 09 09 01 02 00 01 00 90")
    assert (stored[b"ik"], stored[b"e\x80\0\0\0\0\0\0\5k"]) == (bytes.fromhex("8000000000000005"), b"\x91\xc4\1k")


@pytest.mark.slow
def test_mistakes_are_found_when_the_program_is_built():
    app = App("app")
    events = app.stream("a", value=Event)
    texts = app.stream("b", value=str)
    with pytest.raises(TypeError, match="one value type"):
        events.merge(texts)
    with pytest.raises(ValueError, match="no field 'id'"):
        events.deduplicate("id", within=timedelta(seconds=1))
    with pytest.raises(ValueError, match="cannot handle retractions"):
        events.group_by("user").aggregate("n", n=count_rows()).deduplicate(within=timedelta(seconds=1))
    events.merge(events)
    events.merge(events)
    assert list(app.plan().operators) == ["a-merge", "a-merge-2"]
