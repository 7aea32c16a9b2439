"""Tables: updates without windows, one result per window, state that survives a restart and fits the program."""

from __future__ import annotations

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, StateMismatch, TestDriver, count, sum, tumbling


class Sale(msgspec.Struct):
    shop: str
    amount: int


def test_a_table_without_windows_emits_each_change() -> None:
    app = App("test")
    app.stream("sales", value=Sale).group_by("shop").aggregate("totals", total=sum("amount")).to("totals")
    driver = TestDriver(app)
    driver.send("sales", Sale("a", 1))
    driver.restart()
    driver.put("sales", Sale("a", 2))
    driver.put("sales", Sale("b", 5))
    driver.run()
    results = driver.read("totals")
    assert [(record.key, record.json()["total"]) for record in results] == [(b"a", 1), (b"a", 3), (b"b", 5)]


def test_a_table_by_key_goes_on_after_a_restart() -> None:
    app = App("test")
    app.stream("sales", value=Sale).group_by_key().aggregate("totals", total=sum("amount")).to("totals")
    driver = TestDriver(app)
    for amount in (1, 2):
        driver.send("sales", Sale("a", amount), key="k")
        driver.restart()
    assert [record.json()["total"] for record in driver.read("totals")] == [1, 3]


def test_a_reduce_keeps_whole_values() -> None:
    app = App("test")
    sales = app.stream("sales", value=Sale)
    sales.group_by_key().reduce("best", lambda a, b: b if b.amount > a.amount else a).to("best")
    driver = TestDriver(app)
    for amount in (3, 7, 5):
        driver.send("sales", Sale("x", amount), key="k")
        driver.restart()
    assert driver.read("best")[-1].json() == {"shop": "x", "amount": 7}


@pytest.mark.old_defaults
def test_a_window_is_emitted_once_and_its_state_is_deleted() -> None:
    app = App("test")
    sales = app.stream("sales", value=Sale).group_by("shop").window(tumbling(timedelta(seconds=1)))
    sales.aggregate("counts", n=count()).to("counts")
    driver = TestDriver(app)
    driver.send("sales", Sale("a", 1), at=500)
    driver.send("sales", Sale("a", 1), at=1500)
    driver.restart()
    driver.run()
    (result,) = driver.read("counts")
    assert (result.json(), result.timestamp) == ({"shop": "a", "window_start": 0, "window_end": 1000, "n": 1}, 999)
    assert [record for record in driver.read("test-counts-changelog") if record.value is None] == []
    driver.send("sales", Sale("a", 1), at=2500)  # and the first one is kept no longer
    assert len([record for record in driver.read("test-counts-changelog") if record.value is None]) == 1
    driver.read("counts")
    driver.send("sales", Sale("a", 1), at=600)
    assert driver.read("counts") == []
    assert driver.dropped == {"late": 1}


def test_state_of_another_shape_is_refused() -> None:
    driver = TestDriver(_counting("shop"))
    driver.send("sales", Sale("a", 1))
    driver._plan = _counting("amount").plan()
    with pytest.raises(StateMismatch, match=r"table 'counts'.*by \(shop: str\).*by \(amount: int\).*streams reset"):
        driver.restart()


def _counting(field: str) -> App:
    app = App("test")
    app.stream("sales", value=Sale).group_by(field).aggregate("counts", n=count())
    return app
