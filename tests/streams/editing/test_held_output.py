"""Edits of a program that stopped in an unfinished step neither lose held records nor publish outdated ones."""

import msgspec
import pytest

from moldau.core.base.errors import ConfigError
from moldau.streams import App, TestDriver, col, count
from moldau.streams.engine.outputs.held_rows import HeldRecord, current_row

pytestmark = pytest.mark.slow


class Item(msgspec.Struct):
    n: int


def scaled(**factors):
    """Return a program that writes one table to several outputs, each with its own factor."""
    app = App("shop")
    items = app.table("in", value=Item).materialize("items", key=[])
    for topic, factor in factors.items():
        items.select(n=col("n") * factor).to(topic)
    return app


def hold(driver, n):
    driver._engine.incomplete_topics = {"in"}
    driver.send("in", Item(n), key="a")


def stopped(app):
    """Return a driver that has written its results for n=1, and holds those for n=2."""
    driver = TestDriver(app, partitions=2)
    driver.send("in", Item(1), key="a")
    hold(driver, 2)
    return driver


def written(driver, *topics):
    driver._engine.incomplete_topics = set()
    driver.run()
    return [[record.json()["n"] for record in driver.read(topic)] for topic in topics]


@pytest.mark.parametrize("option", ["rebuild", "keep_state"])
def test_a_rewritten_output_drops_its_held_records_and_another_one_gets_them(option):
    driver = stopped(scaled(edited=10, same=1))
    driver.restart(scaled(edited=100, same=1), **{option: True})
    assert written(driver, "edited", "same") == [[10, 200], [1, 2]]


def test_a_removed_output_gets_no_held_records():
    driver = stopped(scaled(removed=10, same=1))
    driver.restart(scaled(same=1))
    assert written(driver, "removed", "same") == [[10], [1, 2]]


def test_records_that_are_held_after_a_rebuild_are_written_even_if_the_row_returns_to_its_first_value():
    driver = stopped(scaled(same=1))
    driver.restart(scaled(added=10, same=1), rebuild=True)
    hold(driver, 1)
    driver.restart(scaled(added=10, same=1))
    assert written(driver, "added") == [[20, 10]]


def test_a_rewritten_route_drops_its_held_records():
    def routed(factor):
        app = App("shop")
        app.table("in", value=Item).materialize("items", key=[]).select(n=col("n") * factor).to(lambda _: "out")
        return app

    driver = stopped(routed(10))
    driver.restart(routed(100), rebuild=True)
    assert written(driver, "out") == [[10, 200]]


@pytest.mark.parametrize(("old", "new", "last"), [("sum(n)", "sum(n) * 10", 30), ("sum(n)", "sum(n * 2)", 6)])
def test_a_view_is_rebuilt_from_its_aggregation_or_from_its_input(old, new, last):
    def total(column):
        app = App("shop")
        app.sql(f'CREATE TABLE "in" (n INT); CREATE MATERIALIZED VIEW total AS SELECT {column} AS n FROM "in"')
        return app

    driver = stopped(total(old))
    driver.restart(total(new), rebuild=True)
    assert written(driver, "total") == [[1, last]]


def test_a_step_with_held_records_cannot_be_removed_while_its_output_stays():
    def counted(name, least):
        app = App("shop")
        app.stream("in", value=Item).filter(col("n") >= least).group_all().aggregate(name, n=count()).to("out")
        return app

    driver = stopped(counted("old", 0))
    with pytest.raises(ConfigError, match=r"results to out.*--once"):
        driver.restart(counted("new", 1), keep_state=True)
    assert written(driver, "out") == [[1, 2]]
    driver.restart(counted("new", 1), keep_state=True)


def test_the_stored_sample_of_a_held_row_is_read():
    sample = b"\x93\xc4\x00\x81\xa3out\x94\xc4\x01k\xc4\x01v\x07\xc0\x02"
    assert current_row(sample, {"out": 2}).records == {"out": HeldRecord(b"k", b"v", 7, None)}
    assert current_row(sample, {"out": 3}).records == {}
