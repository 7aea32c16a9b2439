"""A few null, invalid or unusual values neither stop a batch from being read by column nor change its results."""

from dataclasses import dataclass
from datetime import timedelta
from random import Random

import msgspec
import pytest

from moldau.streams import App, TestDriver, col, count, sum, tumbling
from moldau.streams.engine.sources import stream_reader
from moldau.streams.engine.sources.stream_reader import StreamReader
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow


class Amount(msgspec.Struct):
    cents: int


class Sale(msgspec.Struct):
    shop: str
    size: int
    amount: Amount | None = None


@dataclass
class SaleData:
    shop: str
    size: int


def python_program(form, value, amount):
    app = App("test")
    sales = app.stream("in", value=value, format=form, errors="skip", dead_letters="dead")
    windows = sales.filter(col("size") > 1).group_by("shop").window(tumbling(timedelta(seconds=1)))
    # The product overflows for some records, whose dead letters must name the right offsets.
    windows.aggregate("sums", n=count(), total=sum(col(amount) * col("size"))).to("out")
    return app


def sql_program(form):
    app = App("test")
    app.sql(f"""
        CREATE TABLE "in" (shop TEXT, size BIGINT) WITH (format = '{form}', errors = 'skip', dead_letters = 'dead');
        CREATE MATERIALIZED VIEW "out" AS SELECT shop, sum(size * size) AS total FROM "in" GROUP BY shop""")
    return app


def results(app, seed):
    dice = Random(seed)
    driver = TestDriver(app, partitions=2)
    rare = [None, b"", b"text", b"\0\0\0\0\1\0\xff", b'{"shop" : "c", "size": 5}', Sale("a", 1 << 62, Amount(9))]
    for number in range(900):
        sale = Sale(dice.choice("ab"), dice.randrange(9), dice.choice([None, Amount(number)]))
        value = dice.choice(rare) if dice.random() < 0.03 else sale
        driver.put("in", value, key=str(number), at=driver.now_ms + 10 * number)
    driver.advance(timedelta(minutes=5))
    return driver.read("out"), driver.read("dead"), dict(driver.dropped)


@pytest.mark.parametrize("seed", seed_range("projected_records_seeds", test=1, prove=50))
@pytest.mark.parametrize("form", ["json", "avro", "protobuf", "json-schema"])
@pytest.mark.parametrize(
    ("program", "arguments"),
    [(python_program, (Sale, "amount.cents")), (python_program, (SaleData, "size")), (sql_program, ())],
)
def test_results_equal_those_of_decoding_each_value(program, arguments, form, seed, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(stream_reader, "project", lambda *_: None)
        expected = results(program(form, *arguments), seed)
    monkeypatch.delattr(StreamReader, "_decoded")
    assert all(expected)
    assert results(program(form, *arguments), seed) == expected
