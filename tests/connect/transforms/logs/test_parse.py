"""The Parse transform."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.connect.records import Schema
from moldau.connect.settings import BadSettings
from moldau.connect.transforms.base import Record, TransformFailed
from moldau.connect.transforms.logs.parse import Parse
from tests.support.line_parsers import AT

LINE = "time=2026-11-24T14:49:01Z level=warn msg=slow pod=inner"
PARSED = {"timestamp": AT, "severity": "warning", "message": "slow", "level": "warn", "pod": "inner"}


def applied(value: Any, settings: dict[str, str] | None = None) -> Any:
    record = Parse({"parser": "logfmt", **(settings or {})}).apply(Record("logs", value))
    return "dropped" if record is None else record.value


@pytest.mark.parametrize("value", [LINE, LINE.encode(), {"message": LINE}])
def test_text_bytes_and_a_message_field_are_parsed_alike(value: Any) -> None:
    assert applied(value) == PARSED


def test_merging_replaces_only_the_common_fields() -> None:
    value = {"timestamp": 1, "timestamp_missing": True, "severity": "plain", "message": LINE, "pod": "outer"}
    before = dict(value)
    assert applied(value) == PARSED | {"pod": "outer", "pod_": "inner"}
    assert value == before


def test_fields_that_the_text_lacks_keep_their_values() -> None:
    value = {"timestamp": 1, "severity": "error", "message": "a=1"}
    assert applied(value) == value | {"a": "1"}


def test_another_field_leaves_the_message() -> None:
    value = {"message": "outer", "log": {"text": LINE}}
    assert applied(value, {"field": "log.text"}) == PARSED | value | {"message_": "slow"}
    assert applied(value, {"field": "log.text", "target.field": "inner"}) == value | {"inner": PARSED}


@pytest.mark.parametrize("value", [{"message": "prose"}, {"message": 1}, {}, 7])
def test_on_failure_keeps_drops_or_rejects_an_unparsed_value(value: Any) -> None:
    assert applied(value) == value
    assert applied(value, {"on.failure": "drop"}) == "dropped"
    with pytest.raises(TransformFailed, match="the field message"):
        applied(value, {"on.failure": "reject"})


def test_a_tombstone_passes() -> None:
    assert applied(None, {"on.failure": "reject"}) is None


@pytest.mark.parametrize(
    ("value", "schema"),
    [(LINE, Schema("string")), ({"message": LINE}, Schema("struct", fields={"message": Schema("string")}))],
)
def test_the_schema_gets_the_parsed_fields(value: Any, schema: Schema) -> None:
    record = Parse({"parser": "logfmt"}).apply(Record("logs", value, value_schema=schema))
    types = {name: each.type for name, each in record.value_schema.fields.items()}
    assert types == {"timestamp": "int64", **dict.fromkeys(("severity", "message", "level", "pod"), "string")}


@pytest.mark.parametrize(("settings", "name"), [({}, "parser"), ({"parser": "csv"}, "parser.csv.columns")])
def test_a_missing_required_setting_is_named(settings: dict[str, str], name: str) -> None:
    with pytest.raises(BadSettings) as bad:
        Parse(settings)
    assert list(bad.value.problems) == [name]
