"""A string in a view's JSON column stays a string in the database, and JSON text from elsewhere is still parsed."""

from __future__ import annotations

import json
from typing import Any

import pytest

from moldau.connect.records import SourceRecord
from moldau.streams import App
from moldau.streams.testing import TestDriver
from tests.connect.converters.captured import decoded, write
from tests.connect.sql.conftest import Target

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


def test_only_marked_strings_are_quoted_even_if_a_transform_follows() -> None:
    records = [SourceRecord("t", b'{"doc":"1","text":"2","x":0}', headers=headers) for headers in ([HEADER], [])]
    drop = {"transforms": "drop", "transforms.drop.type": "DropFields", "transforms.drop.fields": "x"}
    values = [record.value for record in decoded(records, SINK | drop)]
    assert values == [{"doc": '"1"', "text": "2"}, {"doc": "1", "text": "2"}]


def test_a_damaged_header_makes_a_bad_record() -> None:
    with pytest.raises(ValueError, match="is damaged"):
        decoded([SourceRecord("t", b'{"doc":"1"}', headers=[(HEADER[0], b"doc")])], SINK)
