"""sqlglot groups operators as DuckDB does. Otherwise a condition would be divided at the wrong place."""

from itertools import product

import pytest
from sqlglot import exp

from moldau.streams import App, SqlError, TestDriver
from moldau.streams.sql.syntax.dialect import needs_parentheses, parse, sql_of
from moldau.streams.sql.syntax.misreadings import check_columns_kept
from tests.support.sql_views import reference_connection

INFIX = "OR, AND, =, <>, <, IS DISTINCT FROM, LIKE, BETWEEN x AND, +, -, *, /, //, %, **, &, |, <<, ||, ->, ->>"
SUFFIXES = [f"{each} y" for each in INFIX.split(", ")] + ["IS NULL", "IS NOT NULL", "IN (y)", "AT TIME ZONE y", "::INT"]


def duckdb_trees(texts):
    """Return each expression as DuckDB writes it after parsing, with all parentheses, or None if it is invalid."""
    query = """SELECT CASE WHEN tree ->> 'error' = 'false' THEN json_deserialize_sql(tree) END
        FROM (SELECT json_serialize_sql('SELECT ' || text || ' AS v') AS tree FROM unnest(?) t(text))"""
    with reference_connection() as db:
        return [tree for (tree,) in db.execute(query, [texts]).fetchall()]


def sqlglot_tree(text):
    tree = exp.Paren(this=parse(text))
    for node in list(tree.find_all(exp.Paren))[1:]:
        node.replace(node.this)
    return tree.this


@pytest.mark.slow
def test_each_pair_of_operators_has_the_precedence_of_duckdb():
    pairs = [*product((f"a {each}" for each in SUFFIXES), SUFFIXES), *product(["- a", "NOT a", "~ a"], SUFFIXES)]
    wrong = []
    compared = 0
    plain_trees = duckdb_trees([f"{first} {second}" for first, second in pairs])
    grouped_trees = duckdb_trees([f"({first}) {second}" for first, second in pairs])
    for (first, second), theirs, their_grouped in zip(pairs, plain_trees, grouped_trees, strict=True):
        plain = f"{first} {second}"
        grouped = f"({first}) {second}"
        if theirs is None:
            continue
        try:
            ours = sqlglot_tree(plain)
        except SqlError:
            continue
        is_number_as_time = second.startswith("AT") and first in ("~ a", "a ** y")  # a type error either way
        if is_number_as_time or any(map(needs_parentheses, ours.walk())):
            continue
        compared += 1
        if (ours == sqlglot_tree(grouped)) != (theirs == their_grouped):
            wrong.append(plain)
    assert not wrong, " ; ".join(wrong)
    assert compared > len(pairs) * 0.8


@pytest.mark.parametrize("text", ["j ->> 'a.b'", "INTERVAL '1 m'", "log(a)", "f(DISTINCT a, b)", "l[a - 1]"])
def test_text_is_not_translated(text):
    assert sql_of(parse(text)) == text


@pytest.mark.parametrize("value", ["list(a ORDER BY b)", "list", 't."array"', "text", "string", "json", "json(a)"])
@pytest.mark.parametrize("index", ["[1]", "[-2:]"])
def test_a_name_that_is_also_a_type_can_be_indexed(value, index):
    tree = parse(value + index)
    assert (type(tree), sql_of(tree)) == (exp.Bracket, value + index)


def test_a_tree_that_has_lost_a_column_is_rejected():
    with reference_connection() as db, pytest.raises(SqlError, match="with price cannot"):
        check_columns_kept("SELECT price, list(price)[1] FROM t", parse("SELECT price, [1] FROM t"), db)


def test_lists_and_their_types_are_still_parsed():
    assert sql_of(parse("ARRAY[1, 2][1]")) == "[1, 2][1]"
    assert sql_of(parse("a::STRUCT(text TEXT[], b INT[2])[]")) == "CAST(a AS STRUCT(text TEXT[], b INT[2])[])"


@pytest.mark.slow
def test_an_arrow_in_an_argument_extracts_json():
    expected = {
        "max(json_array_length(doc->'a'->'b'))": 2,
        "json_keys(doc->'a')": ["b"],
        "[doc->'a']": [{"b": [1, 2]}],
        "{'k': doc->'a'}": {"k": {"b": [1, 2]}},
        "upper(doc->'a'->>'b')": "[1,2]",
        "list_transform(['a'], lambda x: json_type(doc->x))": ["OBJECT"],
    }
    app = App("test")
    app.sql("CREATE TABLE t (doc JSON)")
    for index, value in enumerate(expected):
        app.sql(f"CREATE MATERIALIZED VIEW v{index} AS SELECT {value} AS v FROM t")
    driver = TestDriver(app)
    driver.send("t", {"doc": {"a": {"b": [1, 2]}}})
    assert {value: driver.read(f"v{index}")[-1].json()["v"] for index, value in enumerate(expected)} == expected


def test_an_arrow_in_a_list_function_extracts_json():
    assert parse("list_filter(j -> 'a', lambda x: x > 1)").expressions[0] == parse("j -> 'a'")
