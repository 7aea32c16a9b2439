"""The results and the functions of a stream program are in the traces of their own records."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import msgspec
import pytest
from opentelemetry import trace

from moldau.client.trace_headers import trace_of
from moldau.streams import (
    App,
    StreamRecord,
    col,
    count,
    hopping,
    map_columns,
    record_timestamp,
    row_number,
    session,
    sliding,
    testing,
    tumbling,
)
from moldau.streams.engine.handover import Handover
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.tracing.memory import TraceMemory
from tests.support.traces import Recording, current_request, linked, request_headers
from tests.support.window_keys import group_of

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*state")]

BEGIN = 1_699_999_980_000
MINUTE = timedelta(minutes=1)


class Order(msgspec.Struct):
    n: int
    user: str


class User(msgspec.Struct):
    name: str


@pytest.fixture(params=["in memory", "through topics"])
def recording(request, monkeypatch) -> Recording:
    recording = Recording()

    def traced_clock(**options) -> EngineClock:
        clock = EngineClock(**options)
        clock.trace_with(recording.tracer, "shop", 1000)
        return clock

    monkeypatch.setattr(testing, "EngineClock", traced_clock)
    if request.param == "through topics":  # as between processes
        monkeypatch.setattr(Handover, "local", lambda *_: set())
    return recording


def started(build, **options) -> testing.TestDriver:
    app = App("shop")
    build(app, app.stream("orders", value=Order, **options)).to("out")
    return testing.TestDriver(app, partitions=2)


def order(driver, users: str, *, first: int = 1, at: int = BEGIN, sampled: bool = True) -> None:
    """Process one order for each letter, as one batch."""
    for n, user in enumerate(users, first):
        driver.put("orders", Order(n, user), key=str(n), at=at + n, headers=request_headers(n, sampled=sampled))
    driver.run()


def checked(value: Order) -> Order:
    assert current_request() == value.n
    return value


async def checked_in_thread(value: Order) -> Order:
    await asyncio.sleep(0)
    return await asyncio.to_thread(checked, value)


def request_of(n: int) -> int:
    return current_request()


def emit_checked(value: Order, ctx) -> None:
    ctx.emit(checked(value), headers={"other": "header"})


def users(app):
    return app.table("users", value=User)


def sql(text: str):
    def build(app, orders):
        tables = {"orders": orders} | ({"users": users(app)} if "users" in text else {})
        return app.sql(text, tables=tables, functions=[request_of])

    return build


ONE_TO_ONE = {
    "expression": lambda _, orders: orders.filter(col("n") > 0).select("n"),
    "functions": lambda _, orders: orders.filter(checked).peek(checked).map(checked),
    "new record": lambda _, orders: orders.map_record(lambda r: StreamRecord(r.key, checked(r.value), r.timestamp)),
    "async": lambda _, orders: orders.map(checked_in_thread),
    "process": lambda _, orders: orders.group_by("user").process("p", emit_checked, state=int, value=Order),
    "deduplicate": lambda _, orders: orders.deduplicate("n", within=MINUTE),
    "lookup": lambda app, orders: orders.join(users(app), on="user"),
    "foreign key": lambda app, orders: app.table("orders", value=Order).join(users(app), on="user"),
    "materialize": lambda _, orders: orders.materialize("m"),
    "aggregate": lambda _, orders: orders.group_by("n").aggregate("a", orders=count()),
    "SQL function": sql("SELECT request_of(n) AS n FROM orders"),
    "SQL join": sql("SELECT n, name FROM orders JOIN users ON orders.user = name"),
    "SQL distinct": sql("SELECT DISTINCT n, orders.user FROM orders"),
    "SQL ranking": sql("SELECT n FROM orders QUALIFY row_number() OVER (PARTITION BY n ORDER BY orders.user) <= 2"),
    "over": lambda _, orders: orders.over("o", {"place": row_number()}, group_by="user", order_by=record_timestamp()),
    "sliding": lambda _, orders: orders.group_by("n").window(sliding(MINUTE)).aggregate("a", orders=count()),
    "SQL clock": sql("SELECT n FROM orders WHERE to_timestamp(n) < now()"),
}


@pytest.mark.parametrize("program", ONE_TO_ONE)
def test_a_result_of_one_record_stays_in_its_trace(recording, program) -> None:
    driver = started(ONE_TO_ONE[program])
    for name in "ab":
        driver.send("users", {"name": name}, key=name, at=BEGIN, headers=request_headers(99))
    order(driver, "aab")
    driver.advance(10 * MINUTE)
    results = sorted(driver.read("out"), key=lambda record: record.json()["n"])
    assert [recording.origin(record.headers) for record in results] == [1, 2, 3]
    assert [dict(record.headers)["tracestate"] for record in results] == [b"vendor=1", b"vendor=2", b"vendor=3"]
    assert [dict(record.headers)["baggage"] for record in results] == [b"request=1", b"request=2", b"request=3"]
    driver.close()


def counted(_, orders):
    return orders.group_by("user").aggregate("counts", orders=count())


def origins(recording, driver, key: bytes) -> list:
    return [recording.origin(record.headers) for record in driver.read("out") if group_of(record.key) == key.decode()]


@pytest.mark.parametrize("build", [counted, lambda app, orders: counted(app, app.table("orders", value=Order))])
def test_an_aggregate_links_to_the_records_that_changed_it(recording, build) -> None:
    driver = started(build)
    order(driver, "aba")
    order(driver, "ab", first=4)
    assert origins(recording, driver, b"a") == [{1, 3}, 4]


@pytest.mark.parametrize(
    ("window", "expected"),
    [
        (tumbling(MINUTE), [{1, 3}, 4]),
        (session(MINUTE), [{1, 3}, 4]),
        (hopping(2 * MINUTE, every=MINUTE), [{1, 3}, {1, 3, 4}, 4]),
    ],
)
def test_a_window_links_to_its_records_of_all_commits(recording, window, expected) -> None:
    driver = started(lambda _, orders: orders.group_by("user").window(window).aggregate("w", orders=count()))
    order(driver, "ab")
    order(driver, "a", first=3)
    order(driver, "a", first=4, at=BEGIN + 100_000)
    driver.advance(10 * MINUTE)
    assert origins(recording, driver, b"a") == expected


def test_a_stream_join_continues_the_left_trace_and_links_to_the_right(recording) -> None:
    driver = started(
        lambda app, orders: orders.join(app.stream("users", value=User), on="user", right_on="name", within=MINUTE)
    )
    for number, name in (8, "a"), (9, "b"):
        driver.send("users", User(name), at=BEGIN, headers=request_headers(number))
    order(driver, "ab")
    assert origins(recording, driver, b"b") == [2]
    assert {span.context.trace_id: linked(span) for span in recording.spans("combine")} == {1: {8}, 2: {9}}


def test_links_are_bounded_and_lead_to_sampled_requests(recording) -> None:
    recording.tracer.links_max = 3
    driver = started(counted)
    for n in range(1, 41):
        driver.put("orders", Order(n, "a"), headers=request_headers(n, sampled=n <= 5))
    driver.run()
    assert origins(recording, driver, b"a") == [{3, 4, 5}]


def test_unsampled_requests_stay_unsampled(recording) -> None:
    driver = started(lambda app, orders: counted(app, orders.filter(checked)))
    order(driver, "aab", sampled=False)
    assert [dict(record.headers)["traceparent"][-3:] for record in driver.read("out")] == [b"-00"] * 2
    assert not recording.spans()


def test_records_without_a_valid_trace_join_no_request(recording) -> None:
    driver = started(lambda _, orders: orders)
    for headers in request_headers(1), {}, {"traceparent": b"\xff"}:
        driver.put("orders", Order(1, "a"), key="a", headers=headers)
    driver.run()
    assert origins(recording, driver, b"a") == [1, set(), set()]


def test_a_dead_letter_fails_only_its_own_trace(recording) -> None:
    driver = started(lambda _, orders: orders.filter(lambda value: 1 / (value.n - 2)), dead_letters="dead")
    order(driver, "abc")
    assert [recording.origin(letter.headers) for letter in driver.read("dead")] == [2]
    assert [span.context.trace_id for span in recording.spans() if not span.status.is_ok] == [2]


def test_a_function_of_columns_runs_in_a_span_that_links_to_its_rows(recording) -> None:
    def links(numbers):
        return [set(numbers) == linked(trace.get_current_span())] * len(numbers)

    driver = started(lambda _, orders: orders.select(ok=map_columns(links, "n", returns=bool)))
    for n in 1, 2:
        driver.put("orders", Order(n, "a"), headers=request_headers(n))
    driver.run()
    assert [(record.json()["ok"], recording.origin(record.headers)) for record in driver.read("out")] == [
        (True, 1),
        (True, 2),
    ]


def test_the_traces_of_a_partial_aggregate_have_a_fixed_format(recording, monkeypatch) -> None:
    monkeypatch.setattr(Handover, "local", lambda *_: set())
    driver = started(counted)
    order(driver, "a")
    (part,) = driver.read("shop-counts-repartition")
    sample = rb'[[0,"00-00000000000000000000000000000001-0000000000000001-01\nvendor=1\nrequest=1"]]'
    assert dict(part.headers) == {"moldau.traces": sample}


def test_a_full_memory_forgets_unsampled_traces_first() -> None:
    memory = TraceMemory(4)
    traces = [trace_of(request_headers(n, sampled=n <= 2).items()) for n in range(1, 10)]
    for time, each in enumerate(traces):
        memory.add("key", time, each)
    assert memory.find("key", 0, 9, 9) == traces[:2] + traces[-2:]
