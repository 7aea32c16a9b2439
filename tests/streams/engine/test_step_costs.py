"""Each step is charged its own time, and the steps that work row by row are named."""

import pytest

from moldau.streams import App, TestDriver, col, count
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
    ("last", "reason"), [(b'{"name":"b"}', ""), (b'{"name" : "b"}', "builds an object"), (b"{", "decodes each record")]
)
def test_a_source_says_why_it_does_not_decode_by_column(last, reason):
    app = App("test")
    app.stream("in", errors="skip").group_by("name").aggregate("counts", n=count())
    driver = TestDriver(app)
    for value in [b'{"name":"a"}'] * ROWS_MIN + [last]:
        driver.put("in", value)
    driver.run()
    (reported,) = driver._engine.clock.costs.row_by_row.values()
    assert reported.split()[:3] == reason.split()
