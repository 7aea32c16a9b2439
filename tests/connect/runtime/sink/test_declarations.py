"""The reader of declarations gives every sink the key, types, renames and truncates of a record's table."""

import pytest

from moldau.connect.converters.types_header import CAPTURE_HEADER
from moldau.connect.declared_views import SinkView
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.runtime.sink.declarations import (
    Declaration,
    declaration_of,
    is_truncate,
    snapshot_id,
    unavailable_fields,
)
from moldau.serialization.changes.placeholder import PLACEHOLDER
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER, SnapshotMark, SnapshotState

CAPTURED = (CAPTURE_HEADER, b"postgresql")
ROW_SCHEMA = Schema("struct", fields={"id": Schema("int32"), "text": Schema("string")})


def event(operation, row):
    return {"op": operation, "before": None, "after": row, "source": {"connector": "postgresql"}}


def record(value, *headers, schema=None):
    return SinkRecord("t", 0, 0, {"id": 1}, value, 0, headers, schema)


def test_event_and_flattened_row_have_the_same_declaration():
    row = {"id": 1, "text": "a"}
    renames = (RENAMES_HEADER, b'[["note", "text", 7]]')
    whole = record(event("u", row), renames, schema=Schema("struct", fields={"after": ROW_SCHEMA}))
    expected = Declaration(True, ("id",), ROW_SCHEMA.fields, (("note", "text", "7"),))
    assert declaration_of(whole) == declaration_of(record(row, renames, schema=ROW_SCHEMA)) == expected


def test_plain_record_declares_nothing_and_a_view_declares_its_key():
    plain = record({"id": 1})
    view = SinkView({"shop": "VARCHAR"}, {"shop": "VARCHAR"})
    assert declaration_of(plain) == Declaration()
    assert declaration_of(plain, {"t": view}) == Declaration(key=("shop",), view=view)


def test_damaged_renames_are_rejected():
    with pytest.raises(ValueError, match="is not a JSON list"):
        declaration_of(record({}, (RENAMES_HEADER, b"7")))


def test_truncate_is_an_event_or_a_carrier():
    carrier = record(None, SnapshotMark(5, "t", SnapshotState.READ, carrier=True).header)
    later = record(event("c", {"id": 1}), SnapshotMark(5, "t", SnapshotState.TRUNCATED).header)
    assert list(map(is_truncate, [record(event("t", None)), carrier, later])) == [True, True, False]
    assert snapshot_id(carrier) == snapshot_id(later) == 5


def test_only_captured_rows_have_unavailable_fields():
    row = {"id": 1, "text": PLACEHOLDER}
    assert unavailable_fields(record(event("u", row))) == unavailable_fields(record(row, CAPTURED)) == ["text"]
    assert unavailable_fields(record(row)) == unavailable_fields(record(None, CAPTURED)) == []
