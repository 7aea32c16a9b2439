"""The state of aggregates, regrouped results and joined tables that was stored when their formats were introduced."""

import json
from base64 import b64decode
from pathlib import Path

import msgspec

from moldau import streams as s
from moldau.streams import App, TestDriver

SAMPLE = Path(__file__).with_name("stored_sample.json")


class Item(msgspec.Struct):
    shop: str
    price: float


def program():
    app = App("app")
    app.stream("sales", value=Item).group_by("shop").aggregate(
        "sold", last=s.last(), about=s.approx_count_distinct("price"), low=s.approx_quantile("price", 0)
    )
    items = app.table("items", value=Item).join(app.table("shops", value=str), on="shop", name="placed")
    items.group_by("value").aggregate(
        "cities", total=s.sum("price"), most=s.max("price"), median=s.quantile("price", 0.5), n=s.count_distinct("shop")
    )
    return app


def earlier_input(driver):
    """What the sample holds the changelogs of."""
    driver.put("shops", "Brno", key="a")
    for key, price in (("x", 1.5), ("y", 4.0), ("z", 9.0)):
        driver.put("items", Item("a", price), key=key)
        driver.put("sales", Item("a", price))
    driver.run()


def test_a_program_resumes_from_the_stored_sample_of_its_state():
    app = program()
    driver = TestDriver(app)
    for topic, records in json.loads(SAMPLE.read_text()).items():
        for key, value in records:
            driver.put(topic, b64decode(value), key=b64decode(key))
    driver.restart()
    driver.put("items", None, key="z")
    driver.put("shops", "Brno", key="b")
    driver.put("items", Item("b", 4.0), key="y")
    driver.put("sales", Item("a", 4.0), at=0)
    driver.run()
    assert app.view("cities").rows() == [{"value": "Brno", "total": 5.5, "most": 4.0, "median": 2.75, "n": 2}]
    sold = app.view("sold").get("a")
    assert (sold["last"], sold["about"], round(sold["low"], 1)) == (Item("a", 9.0), 3, 1.5)
