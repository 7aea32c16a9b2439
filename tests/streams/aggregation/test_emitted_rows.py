"""Results for every record, the total of a table without rows, and records that are too large for a result."""

from datetime import timedelta

import msgspec
import pytest

from moldau import streams as s
from moldau.streams import App, TestDriver
from moldau.streams.errors import Unwritable
from moldau.streams.state.size_limit import SizeLimit

SECOND = timedelta(seconds=1)


class Sale(msgspec.Struct):
    shop: str
    cents: int


def one_commit(app, amounts):
    driver = TestDriver(app)
    for cents in amounts:
        driver.put("sales", Sale("a", cents), at=1000)
    driver.run()
    return driver


def shops(app):
    return app.stream("sales", value=Sale, errors="skip").group_by("shop")


def test_every_record_gives_a_row_also_in_a_later_table():
    app = App("app")
    table = shops(app).aggregate("t", cents=s.sum("cents"), emit="record")
    table.to("out")
    table.group_all().aggregate("all", cents=s.sum("cents"), emit="record").to("all")
    driver = one_commit(app, [1, 0, 1 << 63, 2])
    for topic in ("out", "all"):
        assert [record.json()["cents"] for record in driver.read(topic)] == [1, 1, 3]
    assert driver.dropped == {"broken": 1}


def test_every_record_gives_a_reduced_row():
    app = App("app")
    shops(app).reduce("t", lambda a, b: Sale(a.shop, a.cents // b.cents), emit="record").to("out")
    driver = one_commit(app, [12, 0, 2])
    driver.restart()
    driver.send("sales", Sale("a", 3))
    assert [record.json()["cents"] for record in driver.read("out")] == [12, 6, 2]
    assert app.view("t").get("a") == {"shop": "a", "value": {"shop": "a", "cents": 2}}


def test_every_record_gives_an_early_result_or_a_revision_in_each_of_its_windows():
    app = App("app")
    shops(app).window(s.hopping(2 * SECOND, every=SECOND), emit="record").aggregate("t", n=s.count()).to("out")
    driver = one_commit(app, [1, 1])
    driver.advance(60 * SECOND)
    for _ in range(2):
        driver.put("sales", Sale("a", 1), at=1000)
    driver.run()
    results = [(record.json()["n"], *dict(record.headers).values()) for record in driver.read("out")]
    assert results[::2] == results[1::2] == [(1, b"true"), (2, b"true"), (2,), (3, b"1"), (4, b"2")]


def test_a_column_may_be_named_emit_and_a_wrong_option_is_rejected():
    app = App("app")
    grouped = shops(app)
    grouped.aggregate("t", emit=s.count()).to("out")
    with pytest.raises(ValueError, match="'update' or 'record', not 'close'"):
        grouped.aggregate("a", n=s.count(), emit="close")
    with pytest.raises(ValueError, match=r"in window\(\)"):
        grouped.window(s.tumbling(SECOND)).aggregate("b", n=s.count(), emit="record")
    assert [record.json()["emit"] for record in one_commit(app, [1, 1]).read("out")] == [2]


def test_the_count_of_an_emptied_table_is_zero():
    app = App("app")
    sales = app.table("sales", value=Sale)
    sales.group_all().aggregate("t", n=s.count(), cents=s.sum("cents"), most=s.max("cents")).to("out")
    driver = TestDriver(app, partitions=2)
    for sale in (Sale("a", 5), None, Sale("a", 2), None):
        driver.send("sales", sale, key="k")
        driver.restart()
    rows = [tuple(record.json().values())[1:] for record in driver.read("out")]
    assert rows == [(1, 5, 5), (0, 0, None), (1, 2, 2), (0, 0, None)]
    assert app.view("t").get("all")["n"] == 0


def test_a_value_that_no_changelog_record_can_hold_fails_alone():
    app = App("app")
    app.stream("sales", value=Sale, errors="skip").group_all().aggregate("t", shops=s.collect("shop")).to("out")
    driver = TestDriver(app)
    driver.put("sales", Sale("a" * 1_000_000, 1))
    driver.send("sales", Sale("b", 1))
    assert (driver.read("out")[-1].json()["shops"], driver.dropped) == (["b"], {"broken": 1})


def test_a_part_that_the_repartition_topic_rejects_fails_alone():
    class SmallRecords(TestDriver):
        def _write(self, topic, key, *rest):
            if len(key or b"") > 1_000_000:
                raise Unwritable("too large")
            super()._write(topic, key, *rest)

    app = App("app")
    shops(app).aggregate("t", n=s.count()).to("out")
    driver = SmallRecords(app)
    driver.put("sales", Sale("a" * 1_000_001, 1))
    driver.send("sales", Sale("b", 1))
    assert ([record.key for record in driver.read("out")], driver.dropped) == ([b"b"], {"broken": 1})


def test_a_record_that_makes_a_reduced_value_too_large_fails_alone():
    app = App("app")
    shops(app).reduce("t", lambda a, b: Sale(a.shop * b.cents, 0)).to("out")
    driver = one_commit(app, [1, 1_000_000, 2])
    assert (driver.read("out")[-1].json()["shop"], driver.dropped) == ("aa", {"broken": 1})


@pytest.mark.parametrize("kind", ["reduce", "stored reduce", "collect"])
@pytest.mark.parametrize(("setting", "dropped"), [("3000000", {}), ("1100000", {"broken": 1})])
def test_the_limit_of_stored_values_follows_the_message_size(kind, setting, dropped):
    app = App("app")
    grouped = app.stream("sales", value=Sale, errors="skip").group_by("cents")
    if kind == "collect":
        grouped.aggregate("t", shops=s.collect("shop"))
    else:
        grouped.reduce("t", lambda _, new: new, **({} if kind == "reduce" else {"emit": "record"}))
    driver = TestDriver(app, partitions=1)
    driver._clock.size_limit = SizeLimit.from_settings({"message.max.bytes": setting})
    driver.restart()
    driver.send("sales", Sale("a" * 1_200_000, 1))
    assert driver.dropped == dropped
