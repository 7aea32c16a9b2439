"""The settings of Confluent's JDBC source: queries, the choice of tables, zones and retries."""

from __future__ import annotations

import traceback
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa

from moldau.connect import Positions
from moldau.connect.sql.source.connector import SqlSource
from moldau.connect.sql.source.time_fields import local_limit
from moldau.connect.testing import MemoryTopics
from tests.connect.sql.conftest import Target

BY_TIME = {"mode": "timestamp", "timestamp.column.name": "at"}


@pytest.fixture(params=["sqlite", "generic", "postgresql", "mariadb"])
def any_target(request: pytest.FixtureRequest) -> Target:
    found: Target = request.getfixturevalue(request.param)
    return found


@pytest.fixture(params=["postgresql", "mariadb"])
def server(request: pytest.FixtureRequest) -> Target:
    found: Target = request.getfixturevalue(request.param)
    return found


def source(target: Target, settings: dict[str, str]) -> SqlSource:
    return SqlSource("c", {"connection.url": target.url, "poll.interval.ms": "0", "mode": "incrementing", **settings})


def drained(running: SqlSource) -> list[Any]:
    return [record for batch in iter(lambda: running.poll(0), None) for record in batch.records]


def read(target: Target, settings: dict[str, str], positions: Positions | None = None) -> list[Any]:
    running = source(target, settings)
    try:
        running.start(positions or Positions())
        return drained(running)
    finally:
        running.stop()


def at(partition: dict[str, str], position: dict[str, Any]) -> Positions:
    positions = Positions()
    positions.set(partition, position)
    return positions


@pytest.mark.parametrize("mode", ["bulk", "incrementing", "timestamp+incrementing"])
def test_a_custom_query_is_read_in_each_mode(any_target: Target, mode: str) -> None:
    any_target.sql("CREATE TABLE o (id bigint PRIMARY KEY, c int, at timestamp)")
    any_target.sql("CREATE TABLE c (id int, name varchar(20))")
    any_target.sql("INSERT INTO c VALUES (1, 'ann'), (2, 'bob')")
    any_target.sql("INSERT INTO o VALUES (1, 1, '2026-01-01 00:00:01'), (2, 2, NULL), (3, 1, '2026-01-01 00:00:03')")
    query = "SELECT o.id, at, name, ' :x 5%' AS odd FROM o JOIN c ON c.id = o.c WHERE name LIKE 'a%' ORDER BY 1 DESC;"
    settings = {"query": query, "topic.prefix": "t", "mode": mode, "incrementing.column.name": "o.id"}
    if any_target.kind == "generic" and "timestamp" in mode:
        with pytest.raises(ValueError, match="is not a timestamp"):  # this driver returns text
            read(any_target, BY_TIME | settings)
        return
    records = read(any_target, BY_TIME | settings)
    assert [each.value["id"] for each in records] == ([3, 1] if mode == "bulk" else [1, 3])
    assert {(each.topic, each.value["name"], each.value["odd"]) for each in records} == {("t", "ann", " :x 5%")}
    if mode == "incrementing":
        later = read(any_target, settings, at({"query": "query"}, {"incrementing": 1}))
        assert [each.value["id"] for each in later] == [3]


def test_a_query_has_the_types_of_its_table(server: Target) -> None:
    columns = "id bigint PRIMARY KEY, s smallint, price numeric(10, 2), f real, day date, at timestamp(3), name text"
    server.sql(f"CREATE TABLE t ({columns}); INSERT INTO t VALUES (1, 2, 3.5, 0.1, '2026-01-01', '2026-01-01', 'x')")
    [table] = read(server, {})
    [query] = read(server, {"query": "SELECT * FROM t", "topic.prefix": "t", "mode": "bulk"})
    assert query == table
    assert query.value["price"] == Decimal("3.50")


def test_a_query_gets_rows_that_commit_late(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id serial PRIMARY KEY)")
    settings = {"query": "SELECT id AS n FROM t", "topic.prefix": "t", "incrementing.column.name": "n"}
    topics = MemoryTopics()
    engine = sa.create_engine(postgresql.url.replace("jdbc:postgresql", "postgresql+psycopg"), poolclass=sa.NullPool)
    with engine.begin() as slow:
        slow.exec_driver_sql("INSERT INTO t DEFAULT VALUES")
        postgresql.sql("INSERT INTO t DEFAULT VALUES")
        topics.run(source(postgresql, settings))
    topics.run(source(postgresql, settings))
    assert [record.value["n"] for record in topics.records] == [2, 1]


def test_the_query_suffix_filters_or_pages_the_rows(any_target: Target) -> None:
    any_target.sql("CREATE TABLE t (id bigint PRIMARY KEY, name text)")
    any_target.sql("INSERT INTO t VALUES (1, 'a :b'), (2, 'b'), (3, 'a :b')")
    filtered = read(any_target, {"mode": "bulk", "query.suffix": "WHERE name LIKE '% :b'"})
    assert [each.value["id"] for each in filtered] == [1, 3]
    assert [each.value["id"] for each in read(any_target, {"query.suffix": "LIMIT 1"})] == [1, 2, 3]


def test_settings_select_the_schemas_and_tables(server: Target) -> None:
    server.sql("DROP SCHEMA IF EXISTS other" + (" CASCADE" if server.kind == "postgresql" else ""))
    server.sql("CREATE SCHEMA other")
    for name in ("a", "b", "other.c", "other.d"):
        server.sql(f"CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1)")
    server.sql("CREATE VIEW v AS SELECT * FROM a")
    pattern = "schema.pattern" if server.kind == "postgresql" else "catalog.pattern"
    for settings, topics in [
        ({"table.blacklist": "a"}, "b"),
        ({"table.types": "TABLE,VIEW"}, "abv"),
        ({pattern: "oth%"}, "cd"),
        ({pattern: "other", "table.whitelist": "d"}, "d"),
        ({"table.include.list": r".*\.[ac],b", "table.exclude.list": r".*\.a"}, "bc"),
        ({"table.whitelist": "A,OTHER.C", "quote.sql.identifiers": "never"}, "ac"),
    ]:
        assert "".join(sorted(each.topic for each in read(server, {"mode": "bulk", **settings}))) == topics, settings
    server.sql("DROP SCHEMA other" + (" CASCADE" if server.kind == "postgresql" else ""))


def test_tasks_divide_the_tables_and_new_ones_are_found(sqlite: Target) -> None:
    def create(name: str) -> None:
        sqlite.sql(f"CREATE TABLE {name} (id integer PRIMARY KEY)")
        sqlite.sql(f"INSERT INTO {name} VALUES (1)")

    def topics_by_task(tasks_max: int) -> list[str]:
        dividing = source(sqlite, {})
        shares = dividing.divide(tasks_max)
        dividing.stop()
        found = []
        for share in shares:
            task = source(sqlite, {})
            topics = MemoryTopics()
            task.share = share
            topics.run(task)
            found.append("".join(record.topic for record in topics.records))
        return found

    create("a")
    single = source(sqlite, {"table.poll.interval.ms": "0"})
    single.start(Positions())
    assert [each.topic for each in drained(single)] == ["a"]
    assert topics_by_task(2) == ["a"]
    create("b")
    create("c")
    assert [each.topic for each in drained(single)] == ["b", "c"]
    single.stop()
    assert topics_by_task(2) == ["ac", "b"]


def test_columns_are_mapped_per_table_and_nullable_ones_reported(
    sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    for name, column in (("a", "x int NOT NULL"), ("b", "y int NOT NULL"), ("c", "y int"), ("d", "x int")):
        sqlite.sql(f"CREATE TABLE {name} ({column})")
        sqlite.sql(f"INSERT INTO {name} VALUES (1)")
    settings = {"incrementing.column.mapping": ".*a:x,[bc]:[y]", "validate.non.null": "true"}
    assert [each.topic for each in read(sqlite, settings)] == ["a", "b"]
    assert "the column y of c can be NULL" in caplog.text
    assert "0 entries of the column mapping match the table d" in caplog.text


@pytest.mark.parametrize(
    ("granularity", "expected"),
    [
        ("connect_logical", datetime(1970, 1, 2, 0, 0, 0, 123000, UTC)),
        ("micros_long", 86_400_123_456),
        ("micros_string", "86400123456"),
        ("nanos_long", 86_400_123_456_000),
        ("nanos_string", "86400123456000"),
        ("micros_iso_datetime_string", "1970-01-02T00:00:00.123456Z"),
        ("nanos_iso_datetime_string", "1970-01-02T08:00:00.123456000"),
    ],
)
def test_the_timestamp_granularity_sets_the_type_of_the_value(
    sqlite: Target, granularity: str, expected: object
) -> None:
    sqlite.sql("CREATE TABLE t (id integer PRIMARY KEY, at timestamp)")
    sqlite.sql("INSERT INTO t VALUES (1, '1970-01-02 08:00:00.123456')")
    [record] = read(sqlite, {"timestamp.granularity": granularity, "db.timezone": "GMT+08:00"})
    assert record.value["at"] == expected


def test_timestamp_polling_uses_the_database_time_zone(server: Target) -> None:
    now = datetime.now(UTC).replace(microsecond=0)
    times = [now + timedelta(hours=hours) for hours in (-3, -2, 2)]
    server.sql(f"CREATE TABLE t (id int PRIMARY KEY, at {'datetime' if server.server else 'timestamp'})")
    for number, each in enumerate(times):
        server.sql(f"INSERT INTO t VALUES ({number}, '{each.astimezone(ZoneInfo('Asia/Tokyo')):%F %T}')")
    settings = BY_TIME | {"db.timezone": "Asia/Tokyo"}
    assert [each.value["at"] for each in read(server, settings)] == times[:2]
    first_ms = int(times[0].timestamp() * 1000)
    assert [each.value["id"] for each in read(server, settings | {"timestamp.initial": str(first_ms)})] == [1]
    table = "shop.t" if server.server else f"{server.sql('SELECT current_database()')[0][0]}.public.t"
    confluents = at({"protocol": "1", "table": table}, {"timestamp": first_ms, "timestamp_nanos": 0})
    assert [each.value["id"] for each in read(server, settings, confluents)] == [1]


@pytest.mark.parametrize("mode", ["timestamp", "timestamp+incrementing"])
def test_timestamp_polling_works_through_the_generic_dialect(postgresql: Target, mode: str) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY, at timestamp, price numeric(5, 2), doc jsonb)")
    url = postgresql.url.replace("jdbc:postgresql", "postgresql+psycopg")
    settings = BY_TIME | {"connection.url": url, "dialect.name": "GenericDatabaseDialect", "batch.max.rows": "1"}
    topics = MemoryTopics()
    for number, year in enumerate([2020, 2021, 2999]):
        postgresql.sql(f"INSERT INTO t VALUES ({number}, '{year}-01-01', 1.5, '[1]')")
        topics.run(source(postgresql, settings | {"mode": mode}))
    assert [record.value for record in topics.records] == [
        {"id": number, "at": datetime(2020 + number, 1, 1, tzinfo=UTC), "price": Decimal("1.50"), "doc": "[1]"}
        for number in (0, 1)
    ]


def test_the_present_as_the_initial_time_is_stored(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int, at timestamptz DEFAULT now()); INSERT INTO t VALUES (1)")
    topics = MemoryTopics()
    settings = BY_TIME | {"timestamp.initial": "-1"}
    topics.run(source(postgresql, settings))
    postgresql.sql("INSERT INTO t VALUES (2)")
    topics.run(source(postgresql, settings))
    assert [record.value["id"] for record in topics.records] == [2]


def test_no_later_local_time_is_before_the_limit() -> None:
    zone, start = ZoneInfo("Europe/Prague"), datetime(2026, 10, 24, 22, tzinfo=UTC)  # clocks go back at 01:00
    instants = [start + timedelta(minutes=10 * step) for step in range(40)]
    for place, each in enumerate(instants):
        assert all(local_limit(each, zone) <= later.astimezone(zone).replace(tzinfo=None) for later in instants[place:])
    assert local_limit(start, zone) == datetime(2026, 10, 25)


@pytest.mark.parametrize("standard_hours", [-5, 0, 1])
@pytest.mark.parametrize(("change_in_minutes", "read_ids"), [(30, [0]), (-30, [0, 1])])
def test_rows_in_the_servers_repeated_hour_wait_for_its_second_pass(
    postgresql: Target, standard_hours: int, change_in_minutes: int, read_ids: list[int]
) -> None:
    repeated = datetime.now(UTC) + timedelta(hours=standard_hours, minutes=change_in_minutes)  # its local start
    end = repeated + timedelta(hours=1)
    day = end.timetuple().tm_yday - 1
    zone = f"STD{-standard_hours}DST,{(day + 180) % 365}/2,{day}/{end:%T}"
    postgresql.sql("CREATE TABLE t (id int, at timestamp)")
    for number, minutes in enumerate([-40, 20] + [50] * (change_in_minutes < 0)):
        postgresql.sql(f"INSERT INTO t VALUES ({number}, '{repeated + timedelta(minutes=minutes):%F %T}')")
    records = read(postgresql, BY_TIME | {"connection.options": f"-c TimeZone={zone}"})
    assert [record.value["id"] for record in records] == read_ids


def test_values_in_the_repeated_hour_are_warned_of_and_counted(
    sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    sqlite.sql("CREATE TABLE t (at timestamp)")
    for time in ("03-30 02:30", "10-26 01:59", "10-26 02:00", "10-26 02:59", "10-26 03:00"):
        sqlite.sql(f"INSERT INTO t VALUES ('2025-{time}:00')")
    running = source(sqlite, {"mode": "bulk", "db.timezone": "Europe/Prague", "batch.max.rows": "1"})
    running.start(Positions())
    assert len(drained(running)) == 5
    running.stop()
    assert (running.counts["ambiguous_times"], caplog.text.count("may be an hour early")) == (2, 1)


def test_a_failed_query_is_retried_after_the_last_batch(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    running = source(postgresql, {"query.retry.attempts": "1", "connection.ApplicationName": "retrying"})
    running.start(Positions())
    assert [each.value["id"] for each in drained(running)] == [1]
    ended = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'retrying'"
    assert postgresql.sql(ended) == [(True,)]
    postgresql.sql("INSERT INTO t VALUES (2)")
    assert [each.value["id"] for each in drained(running)] == [2]
    running.stop()


def test_a_failed_connection_is_retried_up_to_the_attempt_limit(
    sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(ConnectionError):
        read(sqlite, {"connection.attempts": "3", "connection.backoff.ms": "0"})
    assert caplog.text.count("trying again") == 2


def test_the_errors_of_a_masked_query_do_not_quote_it(sqlite: Target, caplog: pytest.LogCaptureFixture) -> None:
    sqlite.sql("CREATE TABLE t (id int)")
    settings = {"query.masked": "SELECT * FROM sesame;", "topic.prefix": "t", "mode": "bulk"}
    with pytest.raises(Exception, match="OperationalError") as raised:
        read(sqlite, settings | {"query.retry.attempts": "1"})
    assert "retrying" in caplog.text
    assert "sesame" not in caplog.text + "".join(traceback.format_exception(raised.value))
