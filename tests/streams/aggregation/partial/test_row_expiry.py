"""A row of a table with a time to live is deleted when it has had no record for that long."""

import random
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, StateMismatch, TestDriver, count, count_distinct, sum, tumbling
from moldau.streams.aggregation.partial import row_expiry
from tests.support.scale import seed_range

TTL = timedelta(seconds=10)


class Sale(msgspec.Struct):
    shop: str
    amount: int = 1


def shops(app):
    return app.stream("sales", value=Sale).group_by("shop")


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("row_expiry", test=2, prove=100))
def test_rows_expire_as_in_a_model_also_for_later_steps(seed, monkeypatch):
    is_prompt = seed % 4 < 2
    if not is_prompt:
        monkeypatch.setattr(row_expiry, "_ROWS_PER_MS", 1 / 4000)  # as in a large table
    random_ = random.Random(seed)
    app = App("app")
    if seed % 5 == 1:
        table = shops(app).aggregate("t", amount=count(), kinds=count_distinct("amount"), ttl=TTL)
    elif seed % 2:
        table = shops(app).aggregate("t", amount=count(), ttl=TTL)
    else:
        table = shops(app).reduce("t", lambda a, b: Sale(a.shop, a.amount + b.amount), ttl=TTL)
    table.to("out")
    table.group_by("amount").aggregate("sizes", n=count()).to("sizes")
    driver = TestDriver(app, partitions=2)
    model = {}
    found = {}
    for _ in range(15):
        shop = random_.choice("abc")
        driver.send("sales", Sale(shop))
        model[shop] = model.get(shop, (0, 0))[0] + 1, driver.now_ms
        records = driver.read("out")
        assert records[-1].json()["amount"] == model[shop][0]
        if random_.random() < 0.3:
            driver.restart()
        driver.advance(timedelta(seconds=random_.choice([1, 4, 5])))
        model = {shop: row for shop, row in model.items() if driver.now_ms - row[1] < 10_000}
        found |= {each.key.decode(): each.value for each in [*records, *driver.read("out")]}
        assert not is_prompt or {shop for shop, value in found.items() if value} == set(model)
    driver.advance(timedelta(minutes=1))
    found |= {each.key.decode(): each.value for each in driver.read("out")}
    assert not any(found.values())
    assert not any({each.key: each.value for each in driver.read("sizes")}.values())
    driver.restart()
    assert app.view("t").rows() == []


def test_a_column_may_be_named_ttl_and_a_table_cannot_gain_one():
    app = App("app")
    shops(app).aggregate("t", ttl=sum("amount"), n=count()).to("out")
    driver = TestDriver(app)
    driver.send("sales", Sale("a", 5))
    assert driver.read("out")[0].value == b'{"shop":"a","ttl":5,"n":1}'
    plain = App("app")
    expiring = App("app")
    shops(plain).aggregate("t", n=count())
    shops(expiring).aggregate("t", n=count(), ttl=TTL)
    driver = TestDriver(plain)
    driver.send("sales", Sale("a"))
    driver._plan = expiring.plan()
    with pytest.raises(StateMismatch, match="with a time to live"):
        driver.restart()


def test_a_ttl_that_cannot_work_is_rejected():
    grouped = shops(App("app"))
    with pytest.raises(ValueError, match="without windows"):
        grouped.window(tumbling(TTL)).aggregate("a", n=count(), ttl=TTL)
    with pytest.raises(TypeError, match="ttl must be a timedelta"):
        grouped.aggregate("b", n=count(), ttl=10)
    with pytest.raises(ValueError, match="set the ttl on the input table"):
        grouped.aggregate("c", n=count()).group_by("n").aggregate("d", shops=count(), ttl=TTL)
