"""State that 0.7 keeps for revisions can be continued.

The sample has the topics and the committed offsets of `program`, after `send_first_records`. It holds horizons in a
checkpoint and in offset metadata, outranked rows, a processor's sorted records, the sizes of `OVER`, the timestamp of a
remembered id, and the mark of a retracted session.
"""

import json
import lzma
from datetime import timedelta
from pathlib import Path

import msgspec

from moldau.streams import App, TestDriver, count, lag, record_timestamp, session, sum, top, tumbling

SAMPLE = Path(__file__).with_name("revisions_0_7.json.xz")
NOW = 1_800_000_000_000
MINUTE = timedelta(minutes=1)
HOUR_MS = 3_600_000


class Sale(msgspec.Struct):
    item: int
    amount: int
    at: int


def in_order(sale, ctx):
    ctx.state = 1
    ctx.emit([sale.amount, ctx.is_late])


def program():
    app = App("app", defaults="0.7")
    sales = app.stream("sales", value=Sale, timestamp="at")
    totals = sales.group_by("item").window(tumbling(MINUTE)).aggregate("totals", total=sum("amount"))
    totals.group_all().window(tumbling(MINUTE)).aggregate("best", best=top(1, by="total")).to("best")
    first = sales.filter(lambda sale: sale.item == 0)
    first.group_by("item").window(session(MINUTE)).aggregate("visits", n=count()).to("visits")
    first.over("before", {"last": lag("amount")}, order_by=[record_timestamp()]).select("amount", "last").to("before")
    first.group_by("item").process("sorted", in_order, state=int, value=list, grace=MINUTE).to("sorted")
    calls = app.stream("calls", value=Sale, timestamp="at")
    calls.deduplicate("amount", within=MINUTE).to("distinct")
    talks = calls.group_by("item").window(session(MINUTE)).aggregate("talks", n=count()).group_by("item")
    talks.process("alerts", lambda row, ctx: ctx.emit([row.n, ctx.is_revision]), value=list).to("alerts")
    return app


def send_first_records(driver):
    for hour in range(-72, 0, 12):
        driver.now_ms = NOW + hour * HOUR_MS
        driver.send("sales", Sale(0, hour, driver.now_ms))
    driver.now_ms = NOW
    for item in range(1100):
        driver.put("sales", Sale(item, item, NOW))
    driver.advance(10 * MINUTE)
    driver.send("sales", Sale(0, 7, driver.now_ms))
    for batch in [(1, 150), (2, 0)], [(1, 100), (1, 45), (2, 200)]:
        for item, seconds_ago in batch:
            driver.put("calls", Sale(item, seconds_ago, driver.now_ms - 1000 * seconds_ago))
        driver.run()


def test_state_for_revisions_continues():
    sample = json.loads(lzma.decompress(SAMPLE.read_bytes()))
    driver = TestDriver(program(), now_ms=NOW + 600_000, strict_clock=True)
    for topic, records in sample["topics"].items():
        for record in records:
            driver._write(topic, *(None if each is None else bytes.fromhex(each) for each in record))
    for topic, (position, times) in sample["offsets"].items():
        driver._positions[topic, 0] = position
        driver._times[topic, 0] = times
    driver.restart()
    driver.put("sales", Sale(1099, -1099, NOW))
    driver.put("sales", Sale(0, 5, NOW - 1))
    driver.put("sales", Sale(1, 1, NOW - 72 * HOUR_MS))
    driver.put("calls", Sale(3, 200, driver.now_ms - 200_000))
    driver.advance(10 * MINUTE)

    def results(topic, *fields):
        values = [record for record in driver.read(topic) if "moldau.retraction" not in dict(record.headers)]
        return [[record.json()[field] for field in fields] for record in values]

    assert [rows[0]["item"] for (rows,) in results("best", "best")] == [1098, 0, 0]
    assert results("visits", "window_start", "n") == [[NOW - 1, 2], [NOW + 600_000, 1]]
    assert results("before", "amount", "last") == [[5, -12], [0, 5], [7, 0]]
    assert results("sorted", 0, 1) == [[5, True], [7, False]]
    assert [3, True] in results("alerts", 0, 1)
    assert driver.dropped == {"late": 1, "duplicate": 1}
