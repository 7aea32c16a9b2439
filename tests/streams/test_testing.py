"""The driver's own promises: partitions by Java's rule, a clock of the test's, reads that go on."""

from __future__ import annotations

from datetime import timedelta

import pytest

from moldau.streams import App, TestDriver, count, tumbling


@pytest.mark.old_defaults
def test_the_driver_routes_keys_and_closes_windows_as_its_clock_moves() -> None:
    app = App("test")
    words = app.stream("words", value=str)
    words.to("copies")
    words.group_by_key().window(tumbling(timedelta(minutes=1))).aggregate("counts", n=count()).to("counts")
    driver = TestDriver(app, partitions=4, now_ms=0)
    driver.send("words", "x", key="foobar")
    driver.send("words", "y", key="foobar", partition=1)
    assert [(record.value, record.partition) for record in driver.read("copies")] == [(b"x", 2), (b"y", 2)]
    assert driver.read("copies") == []
    driver.advance(timedelta(seconds=59))
    assert driver.read("counts") == []
    driver.advance(timedelta(seconds=1))
    assert [record.json()["n"] for record in driver.read("counts")] == [1, 1]
