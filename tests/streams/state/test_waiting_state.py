"""Each kind of step moves the state that only waits for revisions to disk, although the memory budget has room."""

from datetime import timedelta
from random import Random

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.state import memory_budget
from tests.streams.generated.disorder import JOBS, arrivals
from tests.streams.generated.test_any_order import answer, final_rows


@pytest.mark.filterwarnings("ignore::moldau.streams.UnboundedStateWarning")
@pytest.mark.parametrize("name", ["tumbling", "session", "sliding", "outer join", "SQL lag", "as-of join"])
def test_waiting_state_spills_and_is_still_revised(name, monkeypatch):
    monkeypatch.setattr(memory_budget, "_WAITING_SHARE", memory_budget.MEMORY_BYTES // 100)
    job = JOBS[name]
    app = App("app")
    job.build(app)
    sent = arrivals("delayed", Random(1), 30)
    driver = TestDriver(app, now_ms=sent[0].clock, strict_clock=True)
    for arrival in sent:
        driver.now_ms = arrival.clock
        driver.send(arrival.topic, arrival.event)
    driver.advance(timedelta(days=2))
    columns, expected = answer(job.answer, sent)
    assert final_rows(driver.read("o"), columns, job.identity) == expected
    assert driver._memory._disks
    assert not driver._memory.is_tight
