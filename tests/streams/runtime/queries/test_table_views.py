"""Queries by key, range and window, for every kind of table."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import msgspec
import pytest

from moldau.streams import App, Context, TestDriver, count, count_distinct, session, sliding, tumbling
from moldau.streams.runtime.queries.interactive_queries import TableQuery
from moldau.streams.runtime.queries.queried_tables import RowQuery, queried_tables
from moldau.streams.runtime.queries.query_parameters import parameters_of, parse_query
from moldau.worker.rest import RestError

SECOND = timedelta(seconds=1)
DAY = timedelta(days=1)


class Bid(msgspec.Struct):
    name: str
    item: int


def tally(_bid: Bid, ctx: Context[int]) -> None:
    ctx.state = (ctx.state or 0) + 1


@pytest.fixture(scope="module")
def program() -> tuple[App, TestDriver]:
    app = App("test")
    bids = app.stream("bids", value=Bid)
    for by in ("name", "item"):
        groups = bids.group_by(by)
        groups.aggregate(f"partial-{by}", n=count())
        groups.aggregate(f"stored-{by}", n=count(), names=count_distinct("name"))
        groups.process(f"state-{by}", tally, state=int)
        groups.window(session(SECOND), keep=DAY).aggregate(f"sessions-{by}", n=count())
    bids.group_by("name", "item").aggregate("pairs", n=count())
    seconds = bids.group_by("name").window(tumbling(SECOND), keep=DAY)
    seconds.aggregate("seconds", n=count())
    seconds.aggregate("stored-seconds", n=count_distinct("item"))
    bids.group_by("name").window(sliding(SECOND), keep=DAY).aggregate("sliding", n=count())
    app.table("people", value=Bid, name="people")
    driver = TestDriver(app, partitions=2)
    for time in (0, 5000):
        for name, item in (("c", 10), ("a", 2), ("d", 100), ("b", 9)):
            driver.put("bids", Bid(name, item), key=name, at=time, partition=0)
            driver.put("people", Bid(name, item), key=name, at=time)
    driver.run()
    driver.advance(timedelta(minutes=1))
    return app, driver


def keys(rows: list[dict[str, Any]]) -> list[Any]:
    return list(dict.fromkeys(next(iter(row.values())) for row in rows))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["partial", "stored", "state", "sessions"])
def test_a_range_is_in_the_order_of_the_keys(program: tuple[App, TestDriver], kind: str) -> None:
    names, items = (program[0].view(f"{kind}-{by}", whole=True) for by in ("name", "item"))
    assert keys(names.rows(start="b", stop="d")) == ["b", "c"]
    assert keys(names.rows(first=1)) == ["a"]
    assert keys(items.rows(start=9, stop=100)) == [9, 10]
    assert keys(items.rows(start=3, first=1)) == [9]
    assert keys([items.get(10)]) == [10]
    assert items.get(11) is None


def test_key_ranges_work_on_each_kind_of_table(program: tuple[App, TestDriver]) -> None:
    app, _ = program
    assert keys(app.view("people").rows(start="b", stop="d", by="item")) == ["c", "b"]
    assert keys(app.view("partial-item").rows(start=3, stop=100, by="item")) == [10, 9]
    assert keys(app.view("pairs").rows(start="b", stop=("c", 11))) == ["b", "c"]
    assert app.view("state-name").get("a") == {"_key": "a", "state": 2}


@pytest.mark.parametrize("name", ["seconds", "stored-seconds", "sessions-name"])
def test_windows_are_selected_by_a_time_range(program: tuple[App, TestDriver], name: str) -> None:
    view = program[0].view(name, whole=True)
    assert [row["window_start"] for row in view.history("a")] == [0, 5000]
    assert [row["window_start"] for row in view.history("a", since=1000)] == [5000]
    assert [row["window_start"] for row in view.rows(until=5000)] == [0] * 4
    assert (view.get("a")["window_start"], view.get("a", window=0)["window_start"]) == (5000, 0)
    rows = TableQuery(lambda: program[1]._engine, name, None).rows({"since": "0", "start": "d"})["rows"]
    assert [(row["name"], row["window_start"]) for row in rows] == [("d", 0), ("d", 5000)]


def test_the_history_of_a_sliding_window_is_filtered_by_time(program: tuple[App, TestDriver]) -> None:
    assert [row["window_end"] for row in program[0].view("sliding").history("a", since=1)] == [5000]


def test_another_process_reads_the_same_query(program: tuple[App, TestDriver]) -> None:
    table = queried_tables(program[0].plan())["pairs"]
    query = RowQuery(
        key=("ü&", 1), start=("a",), stop=("b", 2), window=None, since=0, until=5, by="n", first=3, ascending=True
    )
    assert parse_query(parameters_of(query, table), table) == query


@pytest.mark.parametrize(
    ("name", "given", "said"),
    [
        ("pairs", {"since": "0"}, "has no windows"),
        ("pairs", {"start": '["a",1,2]'}, "is not a valid key"),
        ("seconds", {"since": "0", "window": "0"}, "either window, or since and until"),
        ("seconds", {"until": "now"}, "until must be a time in ms"),
        ("sessions-name", {"window": "closed"}, "use since and until"),
    ],
)
def test_a_query_that_does_not_fit_its_table_is_rejected(
    program: tuple[App, TestDriver], name: str, given: dict[str, str], said: str
) -> None:
    with pytest.raises(RestError, match=said):
        TableQuery(lambda: program[1]._engine, name, None).rows(given)


def test_uncommitted_state_is_not_shown() -> None:
    app = App("test")
    groups = app.stream("bids", value=Bid).group_by("name")
    groups.process("state", tally, state=int)
    groups.window(session(SECOND)).aggregate("visits", n=count())
    driver = TestDriver(app, partitions=1)
    driver.send("bids", Bid("a", 1), at=0)
    for task in driver._engine.operators.values():
        task.store.delete_range(b"")
    assert (app.view("state").get("a")["state"], app.view("visits").get("a")["n"]) == (1, 1)


def table_with(record_keys: list[Any], **options: Any) -> tuple[App, TestDriver]:
    app = App("test")
    app.table("rows", name="rows", **options)
    driver = TestDriver(app, partitions=2)
    for key in record_keys:
        driver.put("rows", {"n": 1}, key=key)
    driver.run()
    return app, driver


def test_bounds_that_are_numbers_compare_record_keys_as_numbers() -> None:
    app, driver = table_with([f'{{"id":{number}}}' for number in (10, -3, 2, 100, 9, 9.5)], changes="debezium")
    view = app.view("rows", whole=True)
    query = TableQuery(lambda: driver._engine, "rows", None)
    assert keys(view.rows(start=9, stop=100)) == ["9", "9.5", "10"]
    assert keys(view.rows(start=-5, first=3)) == ["-3", "2", "9"]
    assert keys(view.rows(start="1", stop="2")) == ["10", "100"]
    table = queried_tables(app.plan())["rows"]
    for_peers = parameters_of(view.resolved(table, RowQuery(start=(9,), stop=(100,))), table)
    assert keys(query.rows(for_peers)["rows"]) == ["9", "9.5", "10"]
    assert "compare=numbers" in query.rows({"start": "9", "stop": "100"})["warning"]
    assert "warning" not in query.rows({"start": "9", "compare": "text"})


def test_a_record_key_with_several_parts_is_compared_part_by_part() -> None:
    app, _driver = table_with(['["a",10]', '["a",9]', '["a",2]', '["b",1]'])
    assert keys(app.view("rows", whole=True).rows(start=("a", 9), stop="b")) == ['["a",9]', '["a",10]']


@pytest.mark.parametrize(
    ("options", "encode"), [({"key_type": int}, str), ({"key_format": "long"}, lambda number: number.to_bytes(8))]
)
def test_keys_that_are_declared_as_numbers_are_in_their_order(options: dict[str, Any], encode: Any) -> None:
    app, driver = table_with(list(map(encode, (10, 2, 100, 9))), **options)
    assert keys(app.view("rows").rows()) == ["2", "9", "10", "100"]
    assert keys(TableQuery(lambda: driver._engine, "rows", None).rows({"start": "9", "stop": "100"})["rows"]) == [
        "9",
        "10",
    ]
