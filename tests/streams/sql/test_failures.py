"""A row that fails while a view runs stops it with the next step."""

import pytest

from moldau.streams import App, TaskFailed, TestDriver

pytestmark = pytest.mark.slow


def run(query):
    app = App("shop")
    app.sql(f"""
        CREATE TABLE notes (id TEXT PRIMARY KEY, note TEXT) WITH (dead_letters = 'bad');
        CREATE TABLE items (id TEXT PRIMARY KEY, stock INT);
        CREATE MATERIALIZED VIEW v AS {query}""")
    driver = TestDriver(app)
    driver.run()
    driver.send("items", {"stock": 0}, key="lamp")
    driver.send("notes", {"note": "x"}, key="lamp")


@pytest.mark.parametrize(
    ("query", "advice"),
    [
        ("SELECT note::INT * stock AS n FROM items JOIN notes USING (id)", "set either on the input items"),
        ("SELECT (count(stock) / count(*))::INT AS n FROM items", "even for empty input.*nullif"),
    ],
)
def test_the_error_says_what_to_change(query, advice):
    with pytest.raises(TaskFailed, match=advice):
        run(query)
