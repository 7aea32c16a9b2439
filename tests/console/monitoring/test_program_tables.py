"""The console offers and shows every kind of table that a program serves."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from moldau.client.config import Connection
from moldau.client.pipeline.parts import PartAddress
from moldau.console.monitoring.program_tables import read_table
from moldau.console.site import ConsoleOptions
from moldau.serialization.masks import rules as masking
from moldau.serialization.masks.origin_logins import OriginLogin
from moldau.serialization.masks.resolver import MaskResolver
from moldau.serialization.masks.rules import HIDDEN, MaskingRules
from moldau.streams import App, Context, TestDriver, count, max, session
from moldau.streams.runtime.queries.interactive_queries import http_routes, stream_metrics
from moldau.streams.runtime.status import described
from moldau.worker.rest_server import RestServer

Read = Callable[..., list[dict[str, str]]]


class Boat(msgspec.Struct):
    town: str
    price: int


def remember(boat: Boat, context: Context[Boat]) -> None:
    context.state = boat


@pytest.fixture(autouse=True)
def no_renamed_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests have no broker whose records could announce a rename."""
    monkeypatch.setattr("moldau.console.monitoring.program_tables.newest_headers", lambda *_: [])


@pytest.fixture
def read() -> Iterator[Read]:
    """The texts of a table's rows, as its page shows them."""
    app = App("harbour")
    boats = app.table("boats", value=Boat, name="latest")
    boats.group_by("town").aggregate("per-town", n=count(), dearest=max("price"))
    trips = app.stream("trips", value=Boat).group_by("town")
    trips.window(session(timedelta(seconds=1)), keep=timedelta(days=1)).aggregate("visits", n=count())
    trips.process("last-trip", remember, state=Boat)
    driver = TestDriver(app)
    for topic in ("boats", "trips"):
        for number, town in enumerate(["Prague", "Prague", "Melnik"]):
            driver.send(topic, Boat(town, number + 710), key=f"boat-{number}", at=number * 5000)
    report = described(app.plan())
    server = RestServer(
        "127.0.0.1", 0, http_routes(lambda: driver._engine, stream_metrics(lambda: driver._engine, "harbour"))
    )
    server.start()
    url = f"http://{server.address}"

    def rows(name: str, rules: MaskingRules | None = None, **query: str) -> list[dict[str, str]]:
        options = ConsoleOptions(programs=[PartAddress("", url)], masking=rules or MaskingRules())
        login = SimpleNamespace(connection=SimpleNamespace(settings={}))
        context: Any = SimpleNamespace(query=query, options=options, login=login, registry="")
        context.masks = MaskResolver(options.masking, OriginLogin(Connection("", {})))
        context.masks.is_view = lambda _topic: False
        shown = read_table(context, url, report, next(table for table in report.tables if table.name == name))
        assert not shown.notice
        return [{column.name: cell.text for column, cell in zip(shown.columns, row, strict=True)} for row in shown.rows]

    with closing(server):
        yield rows


@pytest.mark.slow
def test_a_table_and_its_totals_are_looked_up_and_sorted(read: Read) -> None:
    assert read("latest", key="boat-2") == [{"_key": "boat-2", "town": "Melnik", "price": "712"}]
    assert [row["_key"] for row in read("latest", sort="-price")] == ["boat-2", "boat-1", "boat-0"]
    assert read("per-town", key="Prague") == [{"town": "Prague", "n": "2", "dearest": "711"}]


def test_all_sessions_of_a_key_are_shown_with_their_times(read: Read) -> None:
    starts = [row["window_start"] for row in read("visits", key="Prague")]
    assert [start[:19] for start in starts] == ["1970-01-01 00:00:00", "1970-01-01 00:00:05"]
    assert len(read("visits")) == 3


def test_the_state_of_a_processor_is_looked_up_by_key(read: Read) -> None:
    assert read("last-trip", key="Melnik") == [{"_key": "Melnik", "state": '{"town": "Melnik", "price": 712}'}]


@pytest.mark.slow
@pytest.mark.parametrize("table", ["latest", "per-town", "visits", "last-trip"])
def test_masked_fields_are_hidden_in_every_kind_of_table(read: Read, table: str, tmp_path: Path) -> None:
    (tmp_path / "masks.toml").write_text('[[mask]]\ntopics = ["*"]\nvalue = ["town", "price"]\n')
    text = str(read(table, masking.read(str(tmp_path / "masks.toml"))))
    assert HIDDEN in text
    assert not any(secret in text for secret in ("Prague", "Melnik", "711", "712"))
