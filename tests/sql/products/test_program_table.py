"""`program_table` reads every kind of table completely, however the pages fall."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from decimal import Decimal

import msgspec
import pytest

from moldau.client.config import Connection
from moldau.client.pipeline.parts import PartAddress
from moldau.sql import Database, QueryError
from moldau.sql.products import program_pages
from moldau.streams import App, Context, TestDriver, count, session, sum, tumbling
from moldau.streams.runtime.queries.interactive_queries import http_routes, stream_metrics
from moldau.streams.runtime.status import described
from moldau.worker.access import anyone
from moldau.worker.rest import route
from moldau.worker.rest_server import RestServer
from tests.streams.brokers import small_broker
from tests.support.scale import only_in_prove

pytestmark = pytest.mark.slow

TOWNS = ["", "a b&c", "null", "Žatec", "10", "9"]
VIEWS = """
CREATE TABLE sales (town TEXT, size BIGINT);
CREATE MATERIALIZED VIEW by_town AS SELECT town, count(*) AS n FROM sales GROUP BY ALL;
CREATE MATERIALIZED VIEW by_both AS SELECT town, size, count(*) AS n FROM sales GROUP BY ALL;
CREATE MATERIALIZED VIEW keyless AS SELECT count(*) AS n FROM sales GROUP BY town;
CREATE TABLE timed (town TEXT, ms BIGINT) WITH (timestamp = 'ms');
CREATE MATERIALIZED VIEW windowed AS
SELECT town, window_start AS began, count(*) AS n FROM tumble(timed, ms, INTERVAL '30 seconds') GROUP BY ALL;
"""


class Trip(msgspec.Struct):
    town: str
    size: int
    price: Decimal


def remember(trip: Trip, context: Context[Trip]) -> None:
    context.state = trip


@pytest.fixture(scope="module")
def database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    app = App("harbour")
    keep = timedelta(days=1)
    app.table("boats", value=Trip, name="latest").group_by("size").aggregate("per-size", n=count())
    trips = app.stream("trips", value=Trip)
    trips.group_by("town", "size").aggregate("pairs", n=count(), total=sum("price"))
    trips.group_by("town").window(tumbling(timedelta(seconds=30)), keep=keep).aggregate("fixed", n=count())
    trips.group_by("town").window(session(timedelta(seconds=1)), keep=keep).aggregate("sessions", n=count())
    trips.group_by("size").process("last", remember, state=Trip)
    app.sql(VIEWS)
    driver = TestDriver(app)
    for n, town in enumerate(TOWNS * 2):
        for topic in ("boats", "trips"):
            driver.send(topic, Trip(town, n, Decimal("0.1")), key=f"boat-{n}", at=n * 5000)
        driver.send("sales", {"town": None if n == 0 else town, "size": n if n > 5 else None})
        driver.send("timed", {"town": town, "ms": n * 5000})
    driver.send("timed", {"town": "later", "ms": 85_000})
    routes = http_routes(lambda: driver._engine, stream_metrics(lambda: driver._engine, "harbour"))
    status = route("GET", "/status", lambda _: msgspec.to_builtins(described(app.plan())), anyone)
    with (
        small_broker(tmp_path_factory.mktemp("programs")) as broker,
        closing(RestServer("127.0.0.1", 0, [status, *routes])) as server,
    ):
        server.start()
        programs = [PartAddress("", f"http://{server.address}")]
        with Database(Connection.build(f"127.0.0.1:{broker.port}", ""), programs=programs) as database:
            yield database


@pytest.mark.parametrize(
    "table",
    [
        "latest",
        "pairs",
        "fixed",
        "sessions",
        "by_both",
        "keyless",
        *only_in_prove("per-size", "last", "by_town", "windowed"),
    ],
)
def test_small_pages_give_the_same_rows_as_one(database: Database, table: str, monkeypatch: pytest.MonkeyPatch) -> None:
    text = f"FROM program_table('harbour', '{table}') ORDER BY ALL"
    whole = database.query(text).to_arrow()
    assert len(whole) == (7 if table in ("by_town", "keyless") else 12)
    monkeypatch.setattr(program_pages, "PAGE_ROWS", 3)
    assert database.query(text).to_arrow() == whole


def test_columns_have_the_programs_types(database: Database) -> None:
    assert database.query("SELECT sum(total) FROM program_table('harbour', 'pairs')").rows() == [(Decimal("1.2"),)]
    assert database.query("SELECT max(epoch(window_end)) FROM program_table('harbour', 'fixed')").rows() == [(60,)]
    assert database.query("SELECT state.town FROM program_table('harbour', 'last') WHERE _key = 3").rows() == [
        ("Žatec",)
    ]
    assert database.query("FROM program_table('harbour', 'keyless')").columns == ["n"]
    assert sorted(database.query("FROM program_table('harbour', 'windowed')").columns) == ["began", "n", "town"]


def test_an_unknown_table_lists_the_known_ones(database: Database) -> None:
    with pytest.raises(QueryError, match=r"Known tables: .*'harbour', 'pairs'"):
        database.query("FROM program_table('harbour', 'pair')")
