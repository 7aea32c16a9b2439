"""Views continue from the changelogs that version 0.4.0 wrote for them."""

import json
from base64 import b64decode
from pathlib import Path

import pytest

from moldau.streams import App, TestDriver

pytestmark = [pytest.mark.essential, pytest.mark.filterwarnings("ignore:.*grows without bound")]

SAMPLE = Path(__file__).with_name("state_0_4.json")
SCRIPT = """
CREATE TABLE bids (item TEXT, price DECIMAL(10, 2));
CREATE TABLE items (id TEXT PRIMARY KEY, seller TEXT);

CREATE MATERIALIZED VIEW spread AS
SELECT item, sum(price)::DOUBLE AS total, var_pop(price) AS variance, count(DISTINCT price) AS prices
FROM bids GROUP BY item;

CREATE MATERIALIZED VIEW sales AS
SELECT seller, max(price)::DOUBLE AS best FROM bids JOIN items ON item = id GROUP BY seller;
"""


def test_views_resume_from_the_stored_sample_of_their_state():
    """The sample has the seller ann for the lamp, bids of 1 and 3 for the lamp, and a bid of 2 without an item."""
    app = App("shop")
    app.sql(SCRIPT)
    app.plan().use_view_form(is_direct=False)
    driver = TestDriver(app)
    for topic, records in json.loads(SAMPLE.read_text()).items():
        for key, value in records:
            driver.put(topic, value and b64decode(value), key=b64decode(key))
    driver.restart()
    driver.put("bids", {"item": None, "price": 6})
    driver.put("bids", {"item": "lamp", "price": 2})
    driver.put("items", {"seller": "bob"}, key="lamp")
    driver.run()

    def latest(view):
        rows = {record.key: record.value for record in driver.read(view)}
        return {tuple(json.loads(value).values()) for value in rows.values() if value}

    assert latest("spread") == {(None, 8.0, 4.0, 2), ("lamp", 6.0, 2 / 3, 3)}
    assert latest("sales") == {("bob", 3.0)}
