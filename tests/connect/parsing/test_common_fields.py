"""A field keeps its value, also if it gives the record its time, severity or message."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support.line_parsers import AT, NOW, parser_of, value_of_line

JSON = {"parser": "json"}
TAKEN = ("timestamp", "timestamp_missing", "severity", "file")
FREE = [
    "time",
    "ts",
    "t",
    "date",
    "datetime",
    "level",
    "priority",
    "message",
    "msg",
    "text",
    "event",
    "source",
    "host",
    "offset",
]


@pytest.mark.essential
@pytest.mark.parametrize("text", ["2026-11-24 14:49:01", "1795531741", "3", "NOTICE", "a b", ""])
@pytest.mark.parametrize("name", [*FREE, *TAKEN])
def test_a_column_keeps_its_value_whatever_its_name(name: str, text: str) -> None:
    parser = parser_of({"parser": "csv", "parser.csv.columns": f"id,{name}"})
    value = parser.value(f"7,{text}", {"file": "/a.csv"}, NOW)
    assert (value[f"{name}_" if name in TAKEN else name], value["file"]) == (text, "/a.csv")


@pytest.mark.parametrize(
    ("fields", "kept"),
    [
        ({"level": "notice"}, {"level": "notice"}),
        ({"level": 3}, {"level": 3}),
        ({"level": 30, "msg": "up"}, {"level": "30"}),
        ({"priority": 1, "msg": "up"}, {"priority": 1}),
        ({"severity": "ALERT"}, {"severity_": "ALERT"}),
        ({"severity": "ERROR"}, {}),
        ({"time": "2026-11-24T14:49:01.250Z"}, {}),
        ({"time": "2026-11-24T14:49:01.250999Z"}, {"time": "2026-11-24T14:49:01.250999Z"}),
        ({"timestamp": 1795531741250999}, {"timestamp_": "1795531741250999"}),
        ({"time": 123456789}, {"time": 123456789}),
        ({"date": "2026-11-24 14:49"}, {"date": "2026-11-24 14:49"}),
    ],
)
def test_a_field_stays_unless_a_common_field_holds_its_value(fields: dict[str, Any], kept: dict[str, Any]) -> None:
    value = value_of_line(JSON, json.dumps(fields))
    assert {name: item for name, item in value.items() if name not in (*TAKEN, "message")} == kept


@pytest.mark.parametrize(
    "number",
    [
        "1795531741.25",
        "1795531741.2500000001",
        '"1795531741,25"',
        "1795531741250",
        "1795531741250.75",
        "1795531741250000",
        "1795531741250000.5",
        "1795531741250000000",
        '"1795531741250000000.5"',
        "1795531741250000000.0",
        "1.79553174125E9",
        '"1.79553174125e+12"',
    ],
)
def test_epoch_times_are_read_in_any_unit_and_with_a_fraction(number: str) -> None:
    assert value_of_line(JSON, f'{{"ts":{number}}}')["timestamp"] == AT + 250


@pytest.mark.parametrize("ticks", [621_355_968 * 10**9 + AT * 10_000, 116_444_736 * 10**9 + AT * 10_000])
def test_ticks_of_dotnet_and_windows_are_not_nanoseconds(ticks: int) -> None:
    assert value_of_line(JSON, f'{{"ts":{ticks}}}')["timestamp"] == AT


@pytest.mark.parametrize(
    ("fields", "severity"),
    [
        ({"priority": 1, "msg": "queued"}, "plain"),
        ({"PRIORITY": "7", "JOB": "mail"}, "plain"),
        ({"priority": 1, "Level": 40}, "warning"),
        ({"priority": "ERROR"}, "error"),
        ({"PRIORITY": "3", "MESSAGE": "no"}, "error"),
        ({"priority": "3", "message": "no", "boot_id": "9f"}, "error"),
        ({"priority": 3, "priorityName": "ERR"}, "error"),
    ],
)
def test_the_priority_of_a_job_is_no_severity(fields: dict[str, Any], severity: str) -> None:
    assert value_of_line(JSON, json.dumps(fields))["severity"] == severity


def test_a_priority_is_the_level_if_the_setting_names_it() -> None:
    assert value_of_line(JSON | {"parser.level.field": "priority"}, '{"priority":3}')["severity"] == "error"


def test_the_priority_of_a_job_leaves_the_severity_of_the_envelope() -> None:
    assert parser_of(JSON).value('{"priority":1}', {}, NOW, severity="info")["severity"] == "info"
