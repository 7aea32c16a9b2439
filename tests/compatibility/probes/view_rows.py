"""Observes the keys, values and headers that SQL views and Python programs leave in their topics.

Only final rows count. The order of records, intermediate updates and internal topics may change with the engine.
"""

from datetime import timedelta

from moldau.streams import App, TestDriver
from tests.compatibility.exact_json import decode, encode
from tests.compatibility.inputs import python_views, shop
from tests.compatibility.probes.harness import as_text


def described(record):
    text = as_text(record.value)
    row = {"value": decode(text) if text and text.startswith("{") else text}
    if record.headers:
        row["headers"] = {name: as_text(value) for name, value in record.headers}
    return row


def latest_by_key(records):
    """Return the rows that a compacted topic keeps."""
    latest = {as_text(record.key) if record.key is not None else "<no key>": record for record in records}
    return {key: described(latest[key]) for key in sorted(latest) if latest[key].value is not None}


def all_records(records):
    """Return the records of a topic that is not compacted, with their event time in seconds since the shop's start."""
    rows = [
        {"key": as_text(record.key), "second": (record.timestamp - shop.START_MS) / 1000, **described(record)}
        for record in records
    ]
    return sorted(rows, key=encode)


def close_windows(driver):
    for _ in range(3):  # a step that reads a window's results waits for its own idle time
        driver.advance(timedelta(hours=1))


def final_rows(app, updating, appending):
    driver = TestDriver(app, now_ms=shop.START_MS + 300_000)
    for batch in shop.BATCHES:
        for topic, key, second, value in batch:
            driver.put(topic, value, key=key, at=shop.START_MS + second * 1000, headers=[("from", topic)])
        driver.run()
    close_windows(driver)
    rows = {topic: latest_by_key(driver.read(topic)) for topic in updating}
    return rows | {topic: all_records(driver.read(topic)) for topic in appending}


def corrected_rows():
    """Return early results, and the revisions and retractions that a delayed record causes."""
    app, topics = python_views.correcting_program()
    driver = TestDriver(app, now_ms=shop.START_MS)
    for second in (10, 20):
        driver.send("clicks", {"page": "home"}, at=shop.START_MS + second * 1000)
        close_windows(driver)
    return {topic: all_records(driver.read(topic)) for topic in topics}


def observe():
    sql_app = App("shop")
    sql_app.sql(shop.script(shop.UPDATING_VIEWS | shop.APPENDING_VIEWS))
    return {
        "sql": final_rows(sql_app, shop.UPDATING_VIEWS, shop.APPENDING_VIEWS),
        "python": final_rows(*python_views.shop_program()),
        "corrections": corrected_rows(),
    }
