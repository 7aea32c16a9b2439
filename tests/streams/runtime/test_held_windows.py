"""A run with `once` names the partition for which its results wait."""

from datetime import timedelta

import pytest

from moldau.streams import App, TestDriver, count, record_timestamp, row_number, tumbling
from moldau.streams.runtime.held_windows import warn_of_held_windows

MINUTE = timedelta(minutes=1)
STEPS = {
    "window": lambda views: views.group_by("page").window(tumbling(MINUTE)).aggregate("counts", n=count()),
    "total": lambda views: views.group_by("page").aggregate("counts", n=count()),
    "grace": lambda views: views.over("numbers", {"n": row_number()}, order_by=record_timestamp(), grace=MINUTE),
}


@pytest.mark.parametrize(
    ("step", "minutes", "warnings"), [("window", 60, 1), ("window", 5, 0), ("total", 60, 0), ("grace", 60, 1)]
)
@pytest.mark.old_defaults
def test_a_partition_that_ends_much_earlier_is_named(step, minutes, warnings, caplog):
    app = App("test")
    STEPS[step](app.stream("views")).to("out")
    driver = TestDriver(app, partitions=2)
    for partition in 0, 1:
        driver.send("views", {"page": "a"}, at=1 + partition * minutes * 60_000, partition=partition)
    warn_of_held_windows(driver._engine)
    assert caplog.text.count(f"views-0 is {minutes} minutes behind") == warnings
