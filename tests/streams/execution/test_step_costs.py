"""Each step is charged its own time, and the steps that work row by row are named."""

import itertools
from types import SimpleNamespace

import pytest

from moldau.streams import App, TestDriver, col, count
from moldau.streams.columnar import kernel_loading
from moldau.streams.columnar.json_cells import ROWS_MIN
from moldau.streams.runtime.status import described


def test_a_slow_function_is_charged_only_to_its_own_step():
    calls = []

    def slow(row):
        calls.append(row)
        return True

    app = App("test")
    checked = app.stream("in").filter(col("size") > 0).filter(slow)
    checked.group_by("name").aggregate("counts", n=count()).to("out")
    driver = TestDriver(app)
    costs = driver._engine.clock.costs
    costs._now_s = calls.__len__
    costs.seconds.clear()
    for size in 0, 1, 2:
        driver.send("in", {"name": "a", "size": size})
    assert costs.seconds == {step.number: 2 * (step is checked._step) for step in app.plan().steps}
    assert [bool(step.row_by_row) for step in described(app.plan()).steps] == [False, False, True, False, False]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("other", "reason"), [(b'{"name":"b"}', ""), (b'{"name" : "b"}', "builds an object"), (b"{", "decodes each record")]
)
def test_a_source_says_why_it_does_not_decode_by_column(other, reason):
    app = App("test")
    app.stream("in", errors="skip").group_by("name").aggregate("counts", n=count())
    driver = TestDriver(app)
    for value in [b'{"name":"a"}', other] * ROWS_MIN:
        driver.put("in", value)
    driver.run()
    (reported,) = driver._engine.clock.costs.row_by_row.values()
    assert reported.split()[:3] == reason.split()


def test_an_operator_that_works_row_by_row_is_marked():
    app = App("test")
    app.sql("CREATE TABLE t (id INT PRIMARY KEY); CREATE MATERIALIZED VIEW v AS SELECT id % 2 AS odd FROM t")
    assert [step.row_by_row for step in described(app.plan()).steps if step.row_by_row] == [
        "updates its state for each row"
    ]


@pytest.mark.slow
@pytest.mark.parametrize(("layouts", "reason"), [(1, ""), (ROWS_MIN, "converts each record separately")])
def test_a_captured_table_says_if_its_events_are_converted_singly(layouts, reason):
    app = App("test")
    app.table("in", changes="debezium").to("out")
    driver = TestDriver(app)
    for number in range(ROWS_MIN):
        driver.put("in", b'{"column_%d":1}' % (number % layouts), key=b'{"id":%d}' % number)
    driver.run()
    assert list(driver._engine.clock.costs.row_by_row.values()) == [reason]


@pytest.mark.slow
def test_tombstones_do_not_make_a_table_decode_each_record():
    app = App("test")
    app.table("in").to("out")
    driver = TestDriver(app)
    for number in range(ROWS_MIN):
        driver.put("in", b'{"n":%d}' % number if number % 3 else None, key=str(number))
    driver.run()
    assert list(driver._engine.clock.costs.row_by_row.values()) == ["builds an object for each value"]
    assert {int(row.key): row.json()["n"] for row in driver.read("out")} == {n: n for n in range(ROWS_MIN) if n % 3}


@pytest.mark.slow
def test_compilation_is_charged_to_no_step(monkeypatch):
    jit = kernel_loading.load_kernels("jit")
    ticks = itertools.count()
    monkeypatch.setattr(kernel_loading, "time", SimpleNamespace(perf_counter=ticks.__next__))
    before = kernel_loading.WORK_CLOCK.now_s()
    jit.njit(lambda: 1)()
    assert kernel_loading.WORK_CLOCK.now_s() - before < next(ticks) / 4


def test_timestamp_functions_async_calls_and_results_per_record_are_marked():
    async def fetched(row):
        return row

    app = App("test")
    rows = app.stream("in", timestamp=lambda row: row["time"])
    rows.map(fetched, value=dict, name="fetch").to("out")
    rows.group_by("name").aggregate("counts", emit="record", n=count())
    marks = [step.row_by_row.split()[0] for step in described(app.plan()).steps if step.row_by_row]
    assert sorted(marks) == ["awaits", "calls", "emits"]
