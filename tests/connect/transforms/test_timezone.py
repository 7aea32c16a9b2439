"""TimezoneConverter and UnwrapFromEnvelope. `test_against_java` compares the first with Debezium's class."""

from __future__ import annotations

import pytest

from moldau.connect import BadSettings, Schema
from moldau.connect.cdc import schemas
from moldau.connect.transforms import Record, TransformFailed
from moldau.connect.transforms.registry import build_steps

ROW = Schema("struct", True, fields={"at": schemas.ZONED_TIMESTAMP, "local": schemas.MICRO_TIMESTAMP})
SOURCE = Schema("struct", fields={"table": schemas.STRING})
ENVELOPE = Schema(
    "struct", name="t.Envelope", fields={"before": ROW, "after": ROW, "source": SOURCE, "op": schemas.STRING}
)
HOUR_US = 3600 * 10**6


def transform(kind: str, settings: dict[str, str]):
    given = {f"transforms.t.{name}": text for name, text in settings.items()}
    return build_steps({"transforms": "t", "transforms.t.type": f"io.debezium.transforms.{kind}", **given})[0].transform


def event(op: str = "c", schema: Schema | None = ENVELOPE, **row: object) -> Record:
    before, after = (row, None) if op == "d" else (None, row)
    return Record(
        "shop", {"before": before, "after": after, "source": {"table": "orders"}, "op": op}, None, None, (), schema
    )


def in_prague(record: Record, settings: dict[str, str] | None = None) -> dict[str, object]:
    converter = transform("TimezoneConverter", {"converted.timezone": "Europe/Prague", **(settings or {})})
    return converter.apply(record).value["after"]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("2026-01-15T12:00:00.123456789Z", "2026-01-15T13:00:00.123456789+01:00"),
        ("2026-03-29T01:30:00Z", "2026-03-29T03:30:00+02:00"),
        ("infinity", "infinity"),
        (None, None),
    ],
)
def test_a_time_with_a_zone_keeps_its_instant(given, expected):
    assert in_prague(event(at=given, local=None))["at"] == expected


@pytest.mark.parametrize(
    ("settings", "converted"),
    [
        ({}, {"at", "local"}),
        ({"include.list": "source:orders:local"}, {"local"}),
        ({"include.list": "topic:other,source:orders:after.at"}, {"at"}),
        ({"include.list": "topic:orders"}, set()),
        ({"exclude.list": "shop:at"}, {"local"}),
        ({"exclude.list": "source:orders"}, set()),
    ],
)
def test_the_lists_select_the_fields(settings, converted):
    row = {"at": "1970-01-01T05:00:00Z", "local": 5 * HOUR_US}
    changed = {"at": "1970-01-01T06:00:00+01:00", "local": 4 * HOUR_US}
    assert in_prague(event(**row), settings) == row | {name: changed[name] for name in converted}


def test_what_it_cannot_convert_is_rejected():
    with pytest.raises(TransformFailed, match="at is not a time in the years 1 to 9999"):
        in_prague(event(at="+12000-01-01T00:00:00Z", local=None))
    with pytest.raises(TransformFailed, match="without a schema"):
        in_prague(event(schema=None, at=None, local=0))
    with pytest.raises(BadSettings, match="is not a time zone"):
        transform("TimezoneConverter", {"converted.timezone": "Prague"})


def test_the_old_name_of_extract_new_record_state_has_the_old_defaults():
    deleted = event("d", at=None, local=1)
    tombstone = Record("shop", None)
    default = transform("UnwrapFromEnvelope", {})
    assert default.apply(event(at=None, local=1)).value == {"at": None, "local": 1}
    assert default.apply(deleted) is default.apply(tombstone) is None
    settings = {"drop.deletes": "false", "drop.tombstones": "false", "operation.header": "true"}
    keeping = transform("UnwrapFromEnvelope", settings)
    assert [(kept.value, kept.headers) for kept in map(keeping.apply, (deleted, tombstone))] == 2 * [
        (None, [("__debezium-operation", b"d")])
    ]
