"""Every topic that a row leaves gets a tombstone, and old values have no side effects."""

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, sum, tumbling


class Booking(msgspec.Struct):
    account: str
    cents: int


def totals(app, **options):
    return app.stream("in", value=Booking, **options).group_by("account").aggregate("totals", cents=sum("cents"))


def book(app, *amounts):
    driver = TestDriver(app)
    for cents in amounts:
        driver.send("in", Booking("ann", cents))
    return driver


def written(driver, topic):
    return [record.value and record.json()["cents"] for record in driver.read(topic)]


def fail_unless_positive(row):
    if row.cents <= 0:
        raise ValueError("not positive")
    return row


async def is_positive(row):
    return row.cents > 0


POSITIVE = {
    "filter": lambda table: table.filter(col("cents") > 0),
    "async filter": lambda table: table.filter(is_positive),
    "branch": lambda table: table.branch(col("cents") <= 0)[1],
    "flat_map": lambda table: table.flat_map(lambda row: [row] * (row.cents > 0), value=Booking),
    "map_record": lambda table: table.map_record(lambda record: [record] * (record.value.cents > 0)),
    "failed map": lambda table: table.map(fail_unless_positive, value=Booking),
    "failed peek": lambda table: table.peek(fail_unless_positive),
}


@pytest.mark.slow
@pytest.mark.parametrize("step", POSITIVE)
def test_a_row_that_no_longer_passes_gets_a_tombstone(step):
    app = App("test")
    POSITIVE[step](totals(app, errors="skip" if "failed" in step else "stop")).to("out")
    assert written(book(app, 5, 1, -10, 7), "out") == [5, 6, None, 3]


def test_a_routed_row_is_deleted_from_its_old_topic():
    app = App("test")
    totals(app).to(lambda row: "plus" if row.cents > 0 else "minus")
    driver = book(app, 5, 1, -10, 7)
    assert (written(driver, "plus"), written(driver, "minus")) == ([5, 6, None, 3], [-4, None])


def test_the_items_of_a_row_get_one_tombstone():
    app = App("test")
    totals(app).flat_map(lambda row: [row] * row.cents, value=Booking).to("out")
    assert written(book(app, 3, -1, -2), "out") == [3, 3, 3, 2, 2, None]


def test_a_value_that_cannot_be_encoded_deletes_the_earlier_one():
    app = App("test")
    totals(app, errors="skip").map(lambda row: row if row.cents else object(), value=Booking).to("out")
    assert written(book(app, 3, -3), "out") == [3, None]


def test_old_values_repeat_no_side_effects():
    app = App("test")
    peeked = []
    mapped = []
    table = totals(app).peek(lambda row: peeked.append(row.cents)).filter(col("cents") > 0)
    table.map(lambda row: mapped.append(row.cents) or row, value=Booking).to("out")
    book(app, 5, 1, -10)
    assert (peeked, mapped) == ([5, 6, -4], [5, 6])


@pytest.mark.parametrize("step", ["failed map", "failed peek"])
def test_a_failed_row_is_reported_once_and_leaves_later_totals_right(step):
    app = App("test")
    POSITIVE[step](totals(app, dead_letters="dead")).group_all().aggregate("all", cents=sum("cents")).to("out")
    driver = book(app, 5, -9, 7)
    assert (written(driver, "dead"), driver.dropped, written(driver, "out")[-1]) == ([-4], {"broken": 1}, 3)


def test_a_failed_expression_deletes_no_other_row():
    app = App("test")
    app.table("in", errors="skip").filter(col("cents") > 0).to("out")
    driver = TestDriver(app, partitions=1)
    for amounts in [1, 2, 3], [4, 5, "six"]:
        for key, cents in zip("abc", amounts, strict=True):
            driver.put("in", {"cents": cents}, key=key)
        driver.run()
    assert written(driver, "out") == [1, 2, 3, 4, 5, None]


def test_a_filtered_revision_retracts_the_earlier_result():
    app = App("test")
    windows = app.stream("in", value=Booking).group_by("account").window(tumbling(timedelta(seconds=1)))
    windows.aggregate("totals", cents=sum("cents")).filter(col("cents") > 0).to("out")
    driver = TestDriver(app)
    for cents in 5, 1, -10:
        driver.send("in", Booking("ann", cents), at=100)
        driver.advance(timedelta(seconds=10))
    results = [(record.json()["cents"], "moldau.retraction" in dict(record.headers)) for record in driver.read("out")]
    assert results == [(5, False), (6, False), (6, True)]
