"""The final results equal DuckDB's for any order of arrival, while processes join, leave and are killed."""

import json
from collections import Counter
from random import Random

import duckdb
import msgspec
import pytest

from moldau.streams import App
from moldau.streams.testing import DriverRecord
from tests.streams.consistency.memory_topics import MemoryTopics
from tests.streams.consistency.simulated_process import Limits, SimulatedProcess
from tests.streams.generated.disorder import DAY, JOBS, ORDERS, arrivals
from tests.support.column_paths import column_paths
from tests.support.scale import seed_range

pytestmark = pytest.mark.filterwarnings("ignore::moldau.streams.UnboundedStateWarning")

RECORDS = 45
AMPLE = 1 << 28


class Group:
    """The simulated processes of a program, and the records that they have committed."""

    def __init__(self, job, random):
        self.random = random
        self.topics = MemoryTopics(random.randint(1, 4))
        self.limits = Limits(random.choice([None, None, 5]), random.choice([AMPLE, 500]), AMPLE, AMPLE)
        self.job = job
        self.standby_random = random.choice([None, Random(random.random())])
        self.processes = []
        self.written = []
        self.dropped = Counter()
        self.now_ms = 0

    def deploy(self, defaults):
        self.stop(len(self.processes))
        app = App("app", defaults=defaults)
        self.job.build(app)
        self.plan = app.plan()
        self.scale(1)

    def stop(self, count):
        """Kill some processes. What they have not committed is lost."""
        for process in self.random.sample(self.processes, count):
            self.processes.remove(process)
            self.dropped += process.engine.dropped
            process.close()

    def scale(self, size):
        """Start processes, and assign the tasks anew. A process commits before it gives up a task."""
        for process in self.processes:
            self.commit(process)
        while len(self.processes) < size:
            self.processes.append(
                SimulatedProcess(self.plan, self.topics, self.limits, self.random, self.standby_random)
            )
            self.processes[-1].follow()
        for place in self.topics.places(self.plan.inputs):
            owner = self.random.choice(self.processes)
            for process in self.processes:
                if process is not owner and place in process.positions:
                    process.release(place)
            if place not in owner.positions:
                owner.acquire(place)

    def commit(self, process):
        self.written += [record for topic, record in process.commit(self.now_ms) if topic == "o"]

    def work(self, lag):
        for process in self.random.sample(self.processes, len(self.processes)):
            process.fetch(self.now_ms, lag)
            self.commit(process)

    def drain(self):
        self.work(0)
        for _ in range(500):
            self.work(0)
            if not (self.topics.has_unread(self.plan.inputs) or any(each.has_more_work for each in self.processes)):
                return
        raise AssertionError("the work does not end")

    def disturb(self):
        match self.random.choice(["work"] * 6 + ["kill", "scale", "save"]):
            case "work":
                self.work(self.random.choice([0, 0.5]))
            case "kill":
                self.random.choice(self.processes).fetch(self.now_ms, 0)
                self.stop(1)
                self.scale(max(1, len(self.processes)))
            case "scale":
                self.scale(min(3, len(self.processes) + 1))
            case "save":
                self.work(0)
                self.random.choice(self.processes).save()

    def send(self, sent):
        # The program is never so far behind that it would make a record later than the order says.
        if sent.clock - self.now_ms > DAY // 48:
            self.drain()
        self.now_ms = sent.clock
        partition = self.random.randrange(self.topics.partitions)
        self.topics.append(sent.topic, DriverRecord(None, msgspec.json.encode(sent.event), sent.clock, partition))

    def finish(self):
        """Let enough time pass to close every window."""
        for _ in range(3):
            self.drain()
            self.now_ms += 2 * DAY
        self.drain()
        self.stop(len(self.processes))


def final_rows(records, columns, identity):
    """Apply the revisions and retractions of an output, and return its rows."""
    rows = {}
    for record in records:
        value = json.loads(record.value)
        row = tuple(value[column] for column in columns)
        name = tuple(value[column] for column in identity) or row
        if "moldau.retraction" in dict(record.headers):
            assert rows.pop(name) == row
        else:
            assert identity or name not in rows
            rows[name] = row
    return Counter(rows.values())


def answer(query, sent):
    with duckdb.connect(config={"threads": 1}) as db:
        for topic in "ab":
            rows = ", ".join(str(msgspec.structs.astuple(each.event)) for each in sent if each.topic == topic)
            db.execute(
                f"CREATE TABLE {topic} (id BIGINT, k TEXT, v BIGINT, t BIGINT); INSERT INTO {topic} VALUES {rows}"
            )
        result = db.sql(query)
        return result.columns, Counter(result.fetchall())


def play(job, sent, random, *, defaults="0.7", ordered=0):
    """Run a job, and return its final rows and DuckDB's. The first `ordered` records meet the old defaults."""
    group = Group(job, random)
    group.now_ms = sent[0].clock
    group.deploy("0.6" if ordered else defaults)
    for number, arrival in enumerate(sent):
        if ordered and number == ordered:
            group.drain()
            group.deploy(defaults)
        group.send(arrival)
        if random.random() < 0.4:
            group.disturb()
    group.finish()
    columns, expected = answer(job.answer, sent)
    written = [record for record in group.written if record.value is not None]
    return final_rows(written, columns, job.identity), expected, group.dropped


@pytest.mark.parametrize("seed", seed_range("any_order", test=1, prove=200))
@pytest.mark.parametrize("name", JOBS)
def test_the_final_rows_do_not_depend_on_the_order_of_arrival(name, seed):
    random = Random(f"{name} {seed}")
    order = list(ORDERS)[(seed + list(JOBS).index(name)) % len(ORDERS)]
    with column_paths(seed):
        rows, expected, dropped = play(JOBS[name], arrivals(order, random, RECORDS), random)
    assert (rows, +dropped) == (expected, Counter()), order


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("any_order_adoption", test=1, prove=30))
@pytest.mark.parametrize("name", [name for name in JOBS if name != "processed windows"])
def test_a_program_keeps_its_state_when_it_adopts_the_new_defaults(name, seed):
    random = Random(f"{name} {seed}")
    sent = sorted(arrivals("delayed", random, RECORDS), key=lambda arrival: arrival.event.t)
    # The later half is out of order, but never earlier than the first half.
    half = RECORDS // 2
    later = random.sample(sent[half:], len(sent) - half)
    sent = [each._replace(clock=each.event.t) for each in sent[:half]]
    sent += [each._replace(clock=max(arrival.event.t for arrival in later)) for each in later]
    rows, expected, dropped = play(JOBS[name], sent, random, ordered=half)
    assert (rows, +dropped) == (expected, Counter())


@pytest.mark.parametrize("name", ["tumbling", "session", "outer join", "SQL lag"])
def test_the_old_defaults_fail_this_check(name):
    random = Random(1)
    rows, expected, dropped = play(JOBS[name], arrivals("shuffled", random, RECORDS), random, defaults="0.6")
    assert rows != expected
    assert dropped["late"]


@pytest.mark.parametrize("name", ["tumbling", "session"])
def test_a_revoked_task_returns_with_the_state_of_a_restore(name):
    def contents(process):
        snapshots = {log: state.snapshot() for log, state in process.engine.states().items()}
        return {
            log: (saved.times, Counter(row for frame in saved.frames() for row in frame.rows()))
            for log, saved in snapshots.items()
        }

    random = Random(name)
    group = Group(JOBS[name], random)
    group.standby_random = random
    sent = arrivals(next(iter(ORDERS)), random, RECORDS)
    group.now_ms = sent[0].clock
    group.deploy("0.7")
    for arrival in sent:
        group.send(arrival)
        group.work(0)
    (warm,) = group.processes
    cold = SimulatedProcess(group.plan, group.topics, group.limits, random)
    for place in list(warm.positions):
        warm.release(place)
        warm.acquire(place)
        cold.acquire(place)
    assert warm.takeovers
    assert contents(warm) == contents(cold)
    cold.close()
    group.stop(1)
