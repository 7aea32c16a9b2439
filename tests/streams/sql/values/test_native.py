"""Both ways to evaluate an expression give DuckDB's result."""

import random
import re

import pytest

from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.sql.syntax.dialect import parse, sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.values.evaluation import short_circuited
from tests.support.scale import seed_range
from tests.support.sql_scalars import SampleRows

TIMES = ["2026-03-28 02:30:00", "2026-10-25 00:30:00.000001", "1969-12-31 23:59:59.9995"]
COLUMNS = {
    "big": ("BIGINT", [0, -7, 2**53 + 1, 2**63 - 1, -(2**63), 246]),
    "n": ("BIGINT", [0, 1, -1, 7, -123]),
    "small": ("INTEGER", [0, 1, -8, 2**31 - 1]),
    "huge": ("HUGEINT", [1, -7, 2**63 - 1]),
    "x": ("DOUBLE", [0.0, -0.0, 0.1, -2.5, 2.0**53, "nan", "inf", 1e308]),
    "single": ("FLOAT", [0.1, 1, 16777216, "nan"]),
    "price": ("DECIMAL(10,2)", [0, 0.1, -2.5, 7, "99999999.99"]),
    "wide": ("DECIMAL(38,9)", [0.1, 7, "9" * 29]),
    "word": ("TEXT", ["", "a", "A", "é", "7", "a%b", "😀"]),
    "flag": ("BOOLEAN", [True, False]),
    "placed": ("TIMESTAMPTZ", TIMES),
    "wall": ("TIMESTAMP", TIMES),
    "due": ("DATE", ["2026-03-28", "1969-12-31"]),
    "doc": ("JSON", ['{"a": {"b": [1, 2]}, "a.b": 3}', "null", '[1, "x"]']),
    "items": ("INTEGER[]", ["[]", "[1, NULL, 7]"]),
}

NATIVE = """big * 0.908; big * 0.908::DOUBLE; big % 123 = 0; big % 5; big // 5; -big; big + n; x * x * 0; big = x
    word IN ('a', 'é'); n NOT IN (1, NULL); x IN (0, 0.1); n BETWEEN -1 AND small; price > 0.095; huge > 1; n = '7'
    x IS NOT DISTINCT FROM single; flag IS NOT TRUE; word IS NOT NULL; coalesce(small, n, 3); epoch_ms(n)
    CASE WHEN n < 0 THEN coalesce(n, 1) + 9223372036854775807 END; CASE word WHEN 'a' THEN price ELSE 0.5 END
    placed - INTERVAL 10 SECOND; wall >= '2026-03-28'; NULL; NULL::TEXT; [1, NULL]; {'a': [1.5]}; []; NULL::INT[]"""
IN_DUCKDB = r"""small + 1; big // n; big % n; x / 3; round(x); x::INT; word::INT; TRY_CAST(word AS INT); TRY(1 // n)
    word || n; word LIKE 'a\%_' ESCAPE '\'; word NOT ILIKE 'a'; word SIMILAR TO '.'; word ~ 'a'; word GLOB 'a*'
    word COLLATE nocase = 'a'; substring(word FROM 2 FOR 1); trim(LEADING 'a' FROM word); position('a' IN word)
    word[1:2]; items[1]; items[-1]; items[n]; n IN items; n = ANY(items)
    list_transform(items, lambda item: item + n); doc->'a'->>'b'; doc->>'$.a.b[0]'; doc->>'a.b'; doc->1; (doc).a
    extract(hour FROM placed); extract(dow FROM due); extract(epoch FROM wall); date_trunc('day', placed); placed::TEXT
    placed + INTERVAL 1 DAY; wall + INTERVAL 1 MONTH; placed AT TIME ZONE 'Asia/Tokyo'; placed - wall; placed::DATE
    wall::TIME; due - due; due + 1; INTERVAL (n) HOUR; {'a b': n, 'c': [wall]}; (n, word); MAP {'k': n}; n ^ 2; n & 3
    nullif(n, 0); if(flag, n, x); greatest(n, small); CASE WHEN n > 0 THEN error('no') ELSE n END; price::DECIMAL
    struct_pack(a := n).a; n << 2; ~n; word ^@ 'a'; word::BLOB; x::REAL; n::VARCHAR(1); n::INT8 / 2
    0 - x"""

GRAMMAR = {
    "N": (
        "big; n; n; small; huge; x; single; price; wide; 0; 1; 7; (-3); 0.1; 2.50; 1e0; NULL; 9007199254740993",
        "N + N; N - N; N * N; N / N; N % 3; N // 2; - N; N::BIGINT; N::DOUBLE; N::INT; coalesce(N, N)\n"
        "CASE WHEN B THEN N ELSE N END; CASE N WHEN N THEN N END",
    ),
    "T": (
        "placed; wall; due; TIMESTAMP '2026-03-28 02:30:00'",
        "T + INTERVAL 1 DAY; T - INTERVAL '90 minutes'; T::TIMESTAMPTZ; T::TIMESTAMP; coalesce(T, T)",
    ),
    "B": (
        "flag; (word < 'b'); (n > 0); true; NULL::BOOLEAN",
        "N = N; N <> N; N < N; N >= N; N IS DISTINCT FROM N; N IS NULL; N IN (N, 7); N NOT BETWEEN N AND N; T <= T\n"
        "B AND B; B OR B; NOT B; B IS FALSE; B < B; N = '7'",
    ),
}


def listed(text: str) -> list[str]:
    return re.split(r"[;\n] *", text)


def generated(symbol: str, depth: int, randomness: random.Random) -> str:
    leaves, operations = map(listed, GRAMMAR[symbol])
    if depth == 0:
        return randomness.choice(leaves)
    template = f"({randomness.choice(operations)})"
    return re.sub(r"\b[NTB]\b", lambda found: generated(found[0], randomness.randrange(depth), randomness), template)


@pytest.fixture(scope="module")
def utc() -> SampleRows:
    return SampleRows(COLUMNS)


@pytest.fixture(scope="module")
def prague() -> SampleRows:
    return SampleRows(COLUMNS, "Europe/Prague")


@pytest.mark.essential
@pytest.mark.parametrize("sql", listed(NATIVE))
def test_common_operators_need_no_query(utc: SampleRows, sql: str) -> None:
    assert not isinstance(utc.check(sql), ColumnFunctionExpr)


@pytest.mark.essential
@pytest.mark.parametrize("sql", listed(IN_DUCKDB))
def test_other_expressions_are_evaluated_by_duckdb(prague: SampleRows, sql: str) -> None:
    assert isinstance(prague.check(sql), ColumnFunctionExpr)


@pytest.mark.parametrize(
    "sql",
    [
        "n <> 0 AND 7 // n > 1",
        "flag OR n = 0 OR (n > 0 AND word = 'a' AND 7 // n > 1)",
        "big BETWEEN -9 AND 9 AND big * 2 < 0",
    ],
)
def test_an_operand_after_a_guard_does_not_fail(utc: SampleRows, sql: str) -> None:
    utc.check(sql, sql.replace("7 // n", "TRY(7 // n)").replace("big * 2", "TRY(big * 2)"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("sql_expressions", test=1, prove=200))
def test_random_expressions_equal_duckdb(seed: int) -> None:
    randomness = random.Random(seed)
    rows = SampleRows(COLUMNS, ("Europe/Prague", "UTC")[seed % 2], seed)
    rows.database.execute("PRAGMA disable_optimizer")  # it removes some operations that would overflow
    for _ in range(30):
        sql = generated(randomness.choice("NNBBBT"), 3, randomness)
        try:
            rows.check(sql, sql_of(short_circuited(parse(sql))), may_skip_operands=True)
        except SqlError:
            assert rows.fails(sql), sql
