"""A correction gets its marks in its value, whatever the value's type. Other records stay unchanged."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from moldau.connect.records import Schema, SinkRecord
from moldau.connect.revision_marks import MARK_SCHEMAS, RevisionMarks
from tests.connect.corrections import EARLY, RETRACT, revision

MARKS = {"_revision": 1, "_retracted": False}


def record_of(value: Any, *headers: tuple[str, bytes | None], schema: Schema | None = None) -> SinkRecord:
    return SinkRecord("t", 0, 0, None, value, headers=headers, value_schema=schema)


def marked(*records: SinkRecord) -> list[SinkRecord]:
    return RevisionMarks(lambda _: False).marked(records)


@pytest.mark.parametrize(
    ("headers", "number", "is_retracted"),
    [
        ([revision(12)], 12, False),
        ([RETRACT], 0, True),
        ([revision(2), RETRACT], 2, True),
        ([EARLY], -1, False),
        ([("moldau.revision", None)], 0, False),
        ([("moldau.revision", b"9" * 30)], 0, False),
    ],
)
def test_the_marks_tell_the_kind_of_correction(headers: list[Any], number: int, is_retracted: bool) -> None:
    (record,) = marked(record_of({"n": 1}, *headers))
    assert record.value == {"n": 1, "_revision": number, "_retracted": is_retracted}
    assert list(record.headers) == headers


def test_first_results_tombstones_and_applied_corrections_stay_unchanged() -> None:
    records = [record_of({"n": 1}), record_of({"n": 1}, ("other", b"")), record_of(None, revision(1))]
    assert marked(*records) == records
    applied = [record_of({"n": 1}, revision(1))]
    assert RevisionMarks(lambda _: True).marked(applied) == applied


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (3, {"value": 3} | MARKS),
        ([1], {"value": [1]} | MARKS),
        (msgspec.Raw(b'{"n":1}'), {"n": 1} | MARKS),
        ('{"n": 1.50}', '{"n":1.50,"_revision":1,"_retracted":false}'),
        (b"{}", b'{"_revision":1,"_retracted":false}'),
        ("3", '{"value":3,"_revision":1,"_retracted":false}'),
        (b"a b", b'{"value":"a b","_revision":1,"_retracted":false}'),
        (b"\xff", b'{"value":"/w==","_revision":1,"_retracted":false}'),
    ],
)
def test_any_value_can_be_marked(value: Any, expected: Any) -> None:
    assert marked(record_of(value, revision(1)))[0].value == expected


def test_a_schema_gets_the_marks_and_stays_one_object() -> None:
    count = Schema("int64")
    row = Schema("struct", name="Row", fields={"n": count})
    of_row = record_of({"n": 1}, revision(1), schema=row)
    first, second, plain = marked(of_row, of_row, record_of(1, revision(1), schema=count))
    assert first.value_schema == Schema("struct", name="Row", fields={"n": count} | MARK_SCHEMAS)
    assert first.value_schema is second.value_schema
    assert plain.value_schema == Schema("struct", fields={"value": count} | MARK_SCHEMAS)
