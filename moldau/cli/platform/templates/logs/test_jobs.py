"""Tests of the stream program. They need no broker."""

from jobs import Line, app

from moldau.streams import TestDriver


def counts(driver: TestDriver) -> dict[tuple[str, int], int]:
    """The latest count of each severity and minute."""
    results = [record.json() for record in driver.read("log-counts")]
    return {(row["severity"], row["minute"]): row["n"] for row in results}


def test_lines_are_counted_in_their_own_minute_in_any_order() -> None:
    driver = TestDriver(app)
    for timestamp, severity in [(1_000, "error"), (61_000, "error"), (2_000, "error"), (3_000, "info")]:
        driver.send("logs", Line(timestamp, severity, "text", "app.log"))
    assert counts(driver) == {("error", 0): 2, ("error", 60_000): 1, ("info", 0): 1}


def test_debug_lines_are_not_counted() -> None:
    driver = TestDriver(app)
    driver.send("logs", Line(1_000, "debug", "text", "app.log"))
    assert counts(driver) == {}
