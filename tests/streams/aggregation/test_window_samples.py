"""Windows and float sums resume: those of 0.3, and those of a program that stopped while a window closed."""

import json
from base64 import b64decode
from datetime import timedelta
from pathlib import Path

import msgspec
import polars as pl
import pytest

from moldau import streams as s
from moldau.streams import App, TestDriver

SAMPLES = Path(__file__).with_name("window_samples.json")
NOW = 1_700_000_000_000
SECOND = timedelta(seconds=1)
TABLES = ("partial", "stored")


class Sale(msgspec.Struct):
    shop: str
    price: float


def program():
    app = App("app", settings={"moldau.window.keys": "false"})  # as in the programs that wrote the samples
    grouped = app.stream("in", value=Sale).group_by("shop").window(s.tumbling(SECOND), revise_for=100 * SECOND)
    grouped.aggregate("partial", total=s.sum("price")).to("partial")
    grouped.aggregate("stored", total=s.sum("price"), n=s.count_distinct("price")).to("stored")
    return app


def resumed(sample, partitions=1):
    driver = TestDriver(program(), partitions=partitions, now_ms=NOW + 210_000)
    for topic, records in json.loads(SAMPLES.read_text())[sample].items():
        for key, value in records:
            driver.put(topic, b64decode(value), key=b64decode(key), partition=0)
    driver.restart()
    return driver


def results(driver, table):
    return [(record.key, record.json()["total"], *dict(record.headers).values()) for record in driver.read(table)]


@pytest.mark.parametrize("from_snapshot", [False, True])
def test_windows_of_0_3_are_revised_and_stay_expired(from_snapshot):
    """The sample has 1.5 for shop a in an expired window at 0 s, a revisable one at 1 s and an open one at 50 s."""
    driver = resumed("bfc23334", partitions=2)
    if from_snapshot:
        driver.save()
        frames = driver._saved["app-partial-changelog", 0].frames
        frames[:] = [frame.drop(pl.selectors.binary()) for frame in frames]  # that version has no remainders
        driver.restart()
    for time in (0, 1000, 50_000):
        driver.send("in", Sale("a", 0.1), at=time)
    driver.advance(10 * SECOND)
    assert [results(driver, table) for table in TABLES] == [[(b"a", 1.6, b"1"), (b"a", 1.6)]] * 2
    assert driver.dropped == {"expired": 2}


def test_a_closing_window_continues_after_its_cursor():
    """The sample has emitted shop a, and has yet to delete an earlier window. Its open window has remainders."""
    driver = resumed("closing")
    for sale in (Sale("d", -1e16), Sale("e", -1e300)):
        driver.send("in", sale, at=50_000)
    driver.advance(10 * SECOND)
    assert [results(driver, table) for table in TABLES] == [[(b"b", 1.5), (b"c", 1.5), (b"d", 0.1), (b"e", 0.1)]] * 2
