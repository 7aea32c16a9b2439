"""A string in a view's JSON column stays a string in the database, and JSON text from elsewhere is still parsed."""

from __future__ import annotations

import json
from typing import Any

import pytest

from moldau.connect.records import SourceRecord
from moldau.serialization.json_strings import marked_fields
from moldau.streams import App
from moldau.streams.testing import TestDriver
from tests.connect.converters.captured import decoded, write
from tests.connect.sql.conftest import Target, on_servers

SINK = {"connector.class": "JdbcSink", "topics": "t"}
DOCS = ["123", 123, "true", "no JSON", "", '{"a": 1}', {"a": "1"}, ["ä"]]
HEADER = ("moldau.json.strings", b'["doc"]')


def view_records(query: str, docs: list[Any], headers: dict[str, bytes]) -> list[SourceRecord]:
    app = App("shop")
    app.sql(f"CREATE TABLE t (id INT, doc JSON); CREATE MATERIALIZED VIEW v AS {query}")
    driver = TestDriver(app)
    for number, doc in enumerate(docs):
        driver.send("t", {"id": number, "doc": doc}, headers=headers)
    return [SourceRecord("t", row.value, row.key, headers=list(dict(row.headers).items())) for row in driver.read("v")]


@on_servers
@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "inherited"),
    [
        ("FROM t", {}),
        ("SELECT id, arg_max(doc, id) AS doc FROM t GROUP BY id", {}),
        ("SELECT id, doc::TEXT AS doc FROM t", dict([HEADER])),
    ],
)
def test_the_json_of_a_view_arrives_unchanged(target: Target, query: str, inherited: dict[str, bytes]) -> None:
    target.sql("CREATE TABLE docs (id int, doc json)")
    write(view_records(query, DOCS, inherited), SINK, target.url, "docs")
    assert [json.loads(text) for (text,) in target.sql("SELECT doc || '' FROM docs ORDER BY id")] == DOCS


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "marked"), [({}, '"1"'), ({"moldau.types.header": "false"}, "1")])
def test_only_marked_strings_are_quoted_even_if_renamed(target: Target, settings: dict[str, str], marked: str) -> None:
    target.sql("CREATE TABLE docs (renamed json, other json)")
    records = [SourceRecord("t", b'{"doc":"1","other":"1"}', headers=headers) for headers in ([HEADER], [])]
    rename = {"transforms": "r", "transforms.r.type": "ReplaceField$Value", "transforms.r.renames": "doc:renamed"}
    write(records, SINK | rename | settings, target.url, "docs")
    assert target.sql("SELECT renamed || '', other || '' FROM docs") == [(marked, "1"), ("1", "1")]


@on_servers
@pytest.mark.slow
@pytest.mark.parametrize(("column", "stored"), [("text", "123"), ("int", 123), (None, "123")])
def test_a_marked_string_is_not_quoted_for_other_columns(target: Target, column: str | None, stored: Any) -> None:
    if column:
        target.sql(f"CREATE TABLE docs (doc {column})")
    write([SourceRecord("t", b'{"doc":"123"}', headers=[HEADER])], SINK | {"auto.create": "true"}, target.url, "docs")
    assert target.sql("SELECT doc FROM docs") == [(stored,)]


def test_a_damaged_header_makes_a_bad_record() -> None:
    with pytest.raises(ValueError, match="is damaged"):
        decoded([SourceRecord("t", b'{"doc":"1"}', headers=[(HEADER[0], b"doc")])], SINK)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("selected", "column", "stored"),
    [
        ("[doc] AS s", "s jsonb", "s -> 0"),
        ("[doc] AS s", "s jsonb[]", "s[1]"),
        ("[doc::TEXT] AS s", "s jsonb[]", "s[1]"),
        ("[[doc]] AS s", "s json[]", "s[1][1]"),
        ("{'a/b': doc} AS s", '"s.a/b" jsonb', '"s.a/b"'),
        ("{'a': doc, 'b': doc::TEXT} AS s", '"s.a" jsonb, "s.b" jsonb', '"s.b"'),
        ("{'a': [doc]} AS s", '"s.a" jsonb[]', '"s.a"[1]'),
        ("MAP {'a': doc} AS s", '"s.a" jsonb', '"s.a"'),
    ],
)
def test_nested_json_of_a_view_arrives_unchanged(postgresql: Target, selected: str, column: str, stored: str) -> None:
    docs = [doc for doc in DOCS if not isinstance(doc, list | dict)]  # those become dimensions or columns
    flatten = {"transforms": "f", "transforms.f.type": "Flatten$Value"} if "." in column else {}
    postgresql.sql(f"CREATE TABLE docs (id int, {column})")
    write(view_records(f"SELECT id, {selected} FROM t", docs, {}), SINK | flatten, postgresql.url, "docs")
    assert [json.loads(text) for (text,) in postgresql.sql(f"SELECT ({stored})::text FROM docs ORDER BY id")] == docs


def test_an_equal_character_in_another_field_is_not_marked() -> None:
    flatten = {"transforms": "f", "transforms.f.type": "Flatten$Value"}
    sent = SourceRecord("t", b'{"s":{"a":"1","b":"1"}}', headers=[(HEADER[0], b'["/s/a"]')])
    (record,) = decoded([sent], SINK | flatten)
    assert marked_fields(record.value, record.headers) == {"s.a": "1"}
