"""A constant group key applies to every record of a batch."""

from __future__ import annotations

from datetime import timedelta
from unittest import mock

import msgspec
import pytest

from moldau.streams import App, TestDriver, count, session, tumbling
from moldau.streams.execution.error_handling import DroppedRecords


class Click(msgspec.Struct):
    at: int


@pytest.mark.parametrize("window", [tumbling, session])
def test_one_group_is_aggregated_without_bisecting_its_batch(window) -> None:
    app = App("test")
    clicks = app.stream("clicks", value=Click, timestamp="at")
    clicks.flat_map(lambda click: [click] * 300, value=Click).group_all().window(
        window(timedelta(seconds=10))
    ).aggregate("all", n=count()).to("counts")
    driver = TestDriver(app)
    with mock.patch.object(DroppedRecords, "attempt", autospec=True, side_effect=DroppedRecords.attempt) as attempt:
        driver.send("clicks", Click(1_700_000_000_000))
        driver.advance(timedelta(minutes=1))
    assert [result.json()["n"] for result in driver.read("counts")] == [300]
    assert attempt.call_count < 20
