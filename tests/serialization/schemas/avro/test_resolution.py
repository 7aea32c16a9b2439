"""Which Avro schemas can read which data."""

import json

import pytest

from moldau.serialization.schemas import limits, parse
from moldau.serialization.schemas.errors import SchemaError


def record(*fields: dict, name: str = "R") -> dict:
    return {"type": "record", "name": name, "fields": list(fields)}


def differences(reader: object, writer: object) -> list[str]:
    return parse("AVRO", json.dumps(reader)).incompatibilities(parse("AVRO", json.dumps(writer)))


INT = {"name": "a", "type": "int"}


@pytest.mark.parametrize(
    ("reader", "writer", "reason"),
    [
        ("long", "int", None),
        ("int", "long", "TYPE_MISMATCH at /: the data has long, but this schema reads int"),
        ("string", "bytes", None),
        (["null", "int"], "int", None),
        ("int", ["int"], None),
        ("int", ["null", "int"], "the data has null"),
        (["null", "string"], ["null", "int"], "MISSING_UNION_BRANCH at /: the data may have int"),
        (record(INT, {"name": "b", "type": "int"}), record(INT), "READER_FIELD_MISSING_DEFAULT_VALUE at /fields/1"),
        (record(INT, {"name": "b", "type": "int", "default": 0}), record(INT), None),
        (record(), record(INT), None),
        (record({"name": "b", "type": "long", "aliases": ["a"]}), record(INT), None),
        (record(INT, name="x.R"), record(INT, name="y.R"), None),
        (record(INT, name="S"), record(INT), "NAME_MISMATCH at /name"),
        ({**record(INT, name="S"), "aliases": ["R"]}, record(INT), None),
        (
            {"type": "enum", "name": "E", "symbols": ["A"]},
            {"type": "enum", "name": "E", "symbols": ["A", "B"]},
            "MISSING_ENUM_SYMBOLS at /symbols: E lacks B",
        ),
        (
            {"type": "enum", "name": "E", "symbols": ["A"], "default": "A"},
            {"type": "enum", "name": "E", "symbols": ["A", "B"]},
            None,
        ),
        ({"type": "fixed", "name": "F", "size": 1}, {"type": "fixed", "name": "F", "size": 2}, "FIXED_SIZE_MISMATCH"),
    ],
)
def test_compatibility_follows_the_rules_of_schema_resolution(
    reader: object, writer: object, reason: str | None
) -> None:
    found = differences(reader, writer)
    assert len(found) == (reason is not None)
    assert reason is None or reason in found[0]


def test_types_that_share_types_do_not_repeat_their_reasons() -> None:
    """Without memory, 40 levels with two fields each would make 2^40 messages."""

    def chain(last: str) -> list:
        levels = (
            record(*({"name": name, "type": f"R{level - 1}"} for name in "ab"), name=f"R{level}")
            for level in range(1, 41)
        )
        return [record({"name": "x", "type": last}, name="R0"), *levels]

    found = differences(chain("int"), chain("string"))
    assert 1 <= len(found) <= 100


def test_the_work_is_bounded(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_COMPARISONS", 100)
    types = [record(name=f"R{index}") for index in range(80)]
    assert differences(types[:40], types[:40][::-1]) == [], "records of a union are held against those with their name"
    with pytest.raises(SchemaError, match="too large to compare"):
        differences(types, types[::-1])
