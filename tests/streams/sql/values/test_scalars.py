"""Expressions and Python functions in a running program: results, rejections, failing records and edits."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pytest
from duckdb.sqltypes import BIGINT, DuckDBPyType

from moldau.streams import App, col
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.sql.syntax.dialect import parse
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.values.evaluation import DuckDbFunction
from moldau.streams.sql.values.scalars import Scalars
from moldau.streams.testing import TestDriver
from tests.support.sql_scalars import SampleRows

pytestmark = pytest.mark.usefixtures("own_databases")

TABLE = "CREATE TABLE t (n BIGINT, word TEXT) WITH (dead_letters = 'failed');"


def program(query: str, *functions: Callable[..., Any], zone: str = "UTC") -> App:
    app = App("shop")
    app.sql(f"SET TimeZone = '{zone}'; {TABLE} CREATE MATERIALIZED VIEW v AS {query}", functions=functions)
    return app


def results(app: App, *rows: tuple[int | None, str | None]) -> tuple[list[Any], list[str]]:
    """Return the view's column `r`, and the headers of each dead letter."""
    driver = TestDriver(app)
    for n, word in rows:
        driver.put("t", {"n": n, "word": word})
    driver.run()
    return [record.json()["r"] for record in driver.read("v")], [str(row.headers) for row in driver.read("failed")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "reason", "place"),
    [
        ("1 + length(uper(n))", "upper", "uper"),
        ("abs(n) + length(lower(n))", r"lower\(BIGINT\)", "lower"),
        ("n + random()", "replay", "random"),
        ("epoch_ms(n) > now()", "clock", "now"),
        ("epoch_ms(n) > current_date", "clock", "current_date"),
        ("epoch_ms(n) > localtimestamp", "clock", "localtimestamp"),
        ("age(epoch_ms(n))", "clock", "age"),
        ("1 + geomean(n)", "aggregate", "geomean"),
        ("1 + unnest([n])", "several rows", "unnest"),
        ("n::BIT", "cast it", "n::"),
        ("n::TEXT COLLATE nocase", "COLLATE", "n::"),
        ("1 // 0", "Division by zero", "1"),
        ("epoch_ms(n) > 'yesterday'", "yesterday", "'yesterday"),
        ("DATE 'infinity'", "years 1 to 9999", "DATE"),
    ],
)
def test_an_expression_is_rejected_at_its_cause(sql: str, reason: str, place: str) -> None:
    with pytest.raises(SqlError, match=reason) as raised:
        Scalars().compiled(parse(sql), {"n": BIGINT})
    assert raised.value.index == sql.index(place)


def test_a_constant_interval_needs_a_fixed_length() -> None:
    scalars = Scalars()
    assert scalars.constant(parse("2 * INTERVAL '45 days 1 ms'")) == timedelta(days=90, milliseconds=2)
    with pytest.raises(SqlError, match="in days"):
        scalars.constant(parse("INTERVAL 1 MONTH"))


@pytest.mark.parametrize(
    ("kind", "time", "expected"),
    [("TIMESTAMP", "1969-12-31 23:59:59.9995", -1), ("DATE", "1970-01-02", 86_400_000), ("BIGINT", 5, 5)],
)
def test_times_are_rounded_down_to_milliseconds(kind: str, time: object, expected: int) -> None:
    rows = SampleRows({"t": (kind, [time])}, "Asia/Tokyo")
    scalars = rows.scalars
    sql_type = DuckDBPyType(kind)
    rounded = scalars.from_milliseconds(scalars.to_milliseconds(col("t"), sql_type), sql_type)
    assert set(rows.computed(scalars.to_milliseconds(rounded, sql_type))) == {expected, None}


@pytest.mark.slow
@pytest.mark.parametrize("value", ["word::INT", "if(word LIKE 'x%', error(word), word::INT)"])
def test_many_failing_records_need_few_queries(value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    queries = []
    run = DuckDbFunction._run

    def counted(*arguments: Any) -> Any:
        queries.append(arguments)
        return run(*arguments)

    monkeypatch.setattr(DuckDbFunction, "_run", counted)
    rows = [(n, (str(n), f"x{n}", None)[n % 3]) for n in range(3000)]
    values, failures = results(program(f"SELECT {value} AS r, upper(word) AS u FROM t"), *rows)
    assert values == [None if n % 3 else n for n in range(3000) if n % 3 != 1]
    assert len(failures) == 1000
    assert all(f"x{3 * number + 1}" in failure for number, failure in enumerate(failures))
    assert len(queries) < 100


def test_error_fails_only_its_record() -> None:
    app = program("SELECT if(n < 0, error('negative ' || word), n) AS r FROM t")
    values, (failure,) = results(app, (1, "a"), (-1, "b"), (2, "c"))
    assert values == [1, 2]
    assert "negative b" in failure


def test_a_null_guard_in_where_protects_the_next_condition() -> None:
    app = program("SELECT n AS r FROM t WHERE n > 0 AND word::INT > 1")
    assert results(app, (None, "a"), (0, "b"), (1, "2")) == ([1], [])


def test_comprehensions_and_chained_calls_find_their_columns() -> None:
    app = program("SELECT [part.upper() || n FOR part IN word.split(' ') IF part <> 'b'] AS r FROM t")
    assert results(app, (1, "a b c")) == ([["A1", "C1"]], [])


def test_a_python_function_gets_null_only_if_it_is_annotated_so() -> None:
    def label(n: int, word: str | None) -> str | None:
        return None if n == 2 else f"{6 // n} {word}"

    app = program("SELECT LABEL(n, word) AS r FROM t", label)
    values, (failure,) = results(app, (None, "a"), (1, None), (0, "a"), (2, "a"))
    assert values == [None, "6 None", None]
    assert "ZeroDivisionError" in failure


def test_a_result_of_the_wrong_type_is_not_rounded() -> None:
    def half(n: int) -> int:
        return n / 2 if n % 2 else n // 2  # type: ignore[return-value]

    values, (failure,) = results(program("SELECT half(n) AS r FROM t", half), (3, ""), (4, ""))
    assert values == [2]
    assert "the result of half holds a float" in failure


class Visit(msgspec.Struct):
    id: UUID
    times: list[datetime]
    price: Decimal


def test_python_functions_exchange_nested_values() -> None:
    visit = Visit(UUID(int=1), [datetime(2026, 1, 1, tzinfo=UTC)], Decimal("1.5"))

    def new_visit(n: int) -> Visit:
        return visit

    def is_same(given: Visit) -> bool:
        return given == visit

    app = program("SELECT is_same(new_visit(n)) AS r FROM t", new_visit, is_same, zone="Asia/Tokyo")
    assert results(app, (1, ""), (None, "")) == ([True, None], [])


async def fetched(n: int) -> int:
    return n


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "function", "reason"),
    [
        ("f", lambda n: n, "parameter n of f must be annotated"),
        ("f", lambda: 1, "needs a parameter"),
        ("f", lambda *n: 1, "positional"),
        ("f", fetched, "async"),
        ("Upper", str.upper, "built-in"),
    ],
)
def test_an_unsuitable_function_is_rejected(name: str, function: Any, reason: str) -> None:
    with pytest.raises(SqlError, match=reason):
        Scalars().add_function(name, function)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*grows without bound")
def test_the_zone_and_the_code_of_functions_are_part_of_the_logic() -> None:
    def manifest(factor: int, zone: str, group: str = "hour(to_timestamp(scaled(n)))") -> object:
        def scaled(n: int) -> int:
            return n * factor

        app = program(f"SELECT {group} AS h, count(*) AS r FROM t GROUP BY h", scaled, zone=zone)
        stored = ProgramEditor(app.plan()).manifest
        for stage in stored.stages.values():
            stage.query = ""  # the text as written, which only classifies a change of the logic
        return stored

    original = manifest(1, "UTC")
    assert manifest(1, "UTC", "HOUR( to_timestamp(Scaled(N)) /* the same */ )") == original
    assert manifest(2, "UTC") != original
    assert manifest(1, "Asia/Tokyo") != original
