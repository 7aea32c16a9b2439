"""Tables of a running program, from Python and over HTTP."""

from __future__ import annotations

import builtins
import http.client
import json
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import msgspec
import polars as pl
import pytest

from moldau.streams import App, TestDriver, count, max, sum, tumbling
from moldau.streams.runtime.queries.interactive_queries import http_routes, stream_metrics
from moldau.worker.rest_server import RestServer


class View(msgspec.Struct):
    page: str
    size: int


@pytest.fixture
def driver() -> TestDriver:
    app = App("test")
    views = app.stream("views", value=View)
    views.group_by("page").window(tumbling(timedelta(seconds=1))).aggregate("by-page", n=count()).to("results")
    views.group_by("page", "size").aggregate("all", total=sum("size"))
    views.group_by_key().reduce("largest", lambda a, b: a if a.size > b.size else b)
    found = TestDriver(app, partitions=3)
    for number, page in enumerate(["/a", "/b/c", "/a", "/d", "/a", "/b/c"]):
        found.put("views", View(page, number), key="k", at=number * 300)
    found.run()
    found.app = app  # type: ignore[attr-defined]
    return found


@pytest.mark.slow
@pytest.mark.old_defaults
def test_a_view_returns_windows_and_rows_in_python(driver: TestDriver) -> None:
    view = driver.app.view("by-page")  # type: ignore[attr-defined]
    assert (view.windows(), view.closed()) == ([0, 1000], 0)
    assert view.get("/a") == {"page": "/a", "window_start": 1000, "window_end": 2000, "n": 1}
    assert view.get("/a", window=0)["n"] == 2
    assert view.get("/x") is None
    assert [row["page"] for row in view.rows(0, by="n", first=1)] == ["/a"]
    assert driver.app.view("largest").get("k") == {"key": "k", "value": {"page": "/b/c", "size": 5}}  # type: ignore[attr-defined]
    with pytest.raises(ValueError, match="has no column 'm'; it has page"):
        view.rows(by="m")
    with pytest.raises(ValueError, match="has no table 'pages'; it has all, by-page, largest"):
        driver.app.view("pages")  # type: ignore[attr-defined]


@pytest.mark.slow
def test_of_a_large_table_only_the_rows_that_are_wanted_become_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    app = App("test")
    app.stream("views", value=View).group_by("page").aggregate("t", largest=max("size"))
    driver = TestDriver(app, partitions=2)
    for number in range(6000):
        driver.put("views", View(f"/{number:04}", number % 1000 * 7 % 1000), key=str(number), at=0)
    driver.run()
    made = []
    to_dicts = pl.DataFrame.to_dicts
    monkeypatch.setattr(pl.DataFrame, "to_dicts", lambda frame: made.append(frame.height) or to_dicts(frame))
    assert app.view("t").get("/0003") == {"page": "/0003", "largest": 21}
    rows = app.view("t").rows(by="largest", first=8)
    assert [row["largest"] for row in rows] == [999] * 6 + [998] * 2
    assert len(app.view("t").rows(first=5)) == 5
    assert builtins.sum(made) <= 1 + 2 * 8 + 2 * 5


@pytest.mark.old_defaults
def test_a_partition_without_records_holds_no_window_open() -> None:
    app = App("test")
    app.stream("views", value=View).group_by_key().window(tumbling(timedelta(seconds=1))).aggregate("t", n=count())
    driver = TestDriver(app, partitions=2)
    driver.send("views", View("/a", 1), key="k", at=0, partition=1)
    assert app.view("t").closed() is None
    driver.send("views", View("/a", 1), key="k", at=1000, partition=1)
    assert app.view("t").closed() == 0


@pytest.fixture
def listener(driver: TestDriver) -> Iterator[RestServer]:
    found = RestServer(
        "127.0.0.1", 0, http_routes(lambda: driver._engine, stream_metrics(lambda: driver._engine, "test"))
    )
    found.start()
    yield found
    found.close()


def ask(listener: RestServer, path: str) -> tuple[int, Any]:
    connection = http.client.HTTPConnection(listener.address, timeout=30)
    connection.request("GET", path)
    answer = connection.getresponse()
    content = answer.read()
    connection.close()
    return answer.status, json.loads(content) if answer.headers["Content-Type"] == "application/json" else content


@pytest.mark.old_defaults
def test_tables_and_metrics_are_served_over_http(listener: RestServer) -> None:
    assert ask(listener, "/")[1]["tables"] == ["by-page", "all", "largest"]
    status, answer = ask(listener, "/tables/by-page?window=closed&by=n&first=1")
    assert (status, answer["window_start"], answer["windows"]) == (200, 0, [0, 1000])
    assert answer["rows"] == [{"page": "/a", "window_start": 0, "window_end": 1000, "n": 2}]
    assert ask(listener, "/tables/by-page/%2Fb%2Fc")[1]["n"] == 1
    assert ask(listener, "/tables/all/%5B%22%2Fa%22,4%5D")[1]["total"] == 4
    assert b'moldau_streams_records{program="test",topic="views"} 6\n' in ask(listener, "/metrics")[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "status", "said"),
    [
        ("/tables/pages", 404, "unknown table pages; tables: by-page, all, largest"),
        ("/tables/by-page/x", 404, "by-page has no row x in window 1000"),
        ("/tables/by-page?window=yesterday", 400, "window must be latest, closed or a time in ms"),
        ("/tables/by-page?first=-1", 400, "first must be a number up to"),
        ("/tables/by-page?by=m", 400, "has no column 'm'"),
        ("/tables/all/x", 400, "'x' is not a valid key"),
        ("/tables/all/%5B%22a%22%5D", 400, "array` of length 2"),
        ("/tables/all/%5B1,2%5D", 400, "Expected `str"),
        ("/tables/by-page?window=--5", 400, "window must be latest, closed or a time in ms"),
        ("/tables/by-page?window=99999999999999999999", 400, "window must be latest, closed or a time in ms"),
        ("/shares/by-page?window=x", 400, "window must be latest, closed or a time in ms"),
    ],
)
def test_an_invalid_query_gets_its_status_and_reason(listener: RestServer, path: str, status: int, said: str) -> None:
    found, answer = ask(listener, path)
    assert found == status
    assert said in answer["message"]
