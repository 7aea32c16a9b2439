"""A cluster with the topics `sales` and `web.json`, and the materialized view `totals`."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.runtime.worker import StreamWorker
from moldau.testing import ThreadedBroker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.stored_topics import Topics

PROGRAM = """
CREATE TABLE sales (shop TEXT, price DECIMAL(8, 2), sold TIMESTAMPTZ);
CREATE MATERIALIZED VIEW totals AS
SELECT shop, sold::DATE AS day, sum(price)::DECIMAL(12, 2) AS total FROM sales GROUP BY shop, sold::DATE
"""
SALES = [
    {"shop": "north", "price": 1.5, "sold": "2026-05-04T12:00:05Z", "items": [1, 2]},
    {"shop": "north", "price": 2.25, "sold": "2026-05-04T12:06:00Z", "items": [3]},
    {"shop": "south", "price": 4.0, "sold": "2026-05-05T09:00:00Z", "items": []},
]


@contextmanager
def shop_cluster(state: Path) -> Iterator[Topics]:
    with ThreadedBroker() as broker:
        topics = Topics(broker.bootstrap_servers)
        topics.new(SALES, name="sales")
        topics.new([{"Page": "/", "seconds": 1_777_896_005}], name="web.json")
        with warnings.catch_warnings(action="ignore"):  # the view's state grows without bound
            app = App("shop")
            app.sql(PROGRAM)
            connection = Connection.build(topics.bootstrap, "", "", {"state.dir": str(state)})
            StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()
        yield topics
