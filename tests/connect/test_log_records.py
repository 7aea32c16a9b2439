"""Whatever a parser writes is recognized as a log record, so that its fields cannot stop a sink."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from moldau.connect.converters.inference import infer_schema
from moldau.connect.log_records import OmissionWarnings, has_log_fields
from moldau.connect.parsing.parsers import NAMES
from moldau.connect.transforms import Record
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.registry import build_steps
from tests.support.apps.connect_rig import ConnectRig
from tests.support.line_parsers import NOW, parser_of

LINES = [
    '{"ts": "2026-11-24T14:49:01Z", "severity": "its own", "message": 7, "timestamp": "taken"}',
    "time=2026-11-24T14:49:01Z level=warn msg=slow",
    '<14>1 2026-11-24T14:49:01Z web shop 1 - [a b="c"] slow',
    '192.0.2.1 - - [24/Nov/2026:14:49:01 +0000] "GET / HTTP/1.1" 200 5 "-" "-"',
    "of no format",
]


@pytest.mark.parametrize("parser", NAMES)
def test_the_values_of_every_parser_are_log_records(parser: str) -> None:
    values = [parser_of({"parser": parser}).value(line, {}, NOW) for line in LINES]
    assert [value for value in values if not has_log_fields(value)] == []


def steps(*settings: dict[str, str]) -> dict[str, str]:
    own = {f"transforms.{at}.{name}": value for at, step in enumerate(settings) for name, value in step.items()}
    return {"transforms": ",".join(map(str, range(len(settings)))), **own}


JSON = {"parser": "json"}
UNPARSED = {"value.converter": "StringConverter"}
RESHAPE = {"type": "ReplaceField$Value", "renames": "timestamp:at,message:text", "exclude": "file"}
REKEY = {"type": "ValueToKey", "fields": "text"}, {"type": "ExtractField$Key", "field": "text"}
PARSE = {"type": "Parse", "parser": "json"}


def rows_after(rig: ConnectRig, source: dict[str, str], sink: dict[str, str], line: str) -> list[tuple[str]]:
    """What a table without the column `level` has after the line was sent to it."""
    rig.input.write_text(f"{line}\n")
    rig.once(rig.source() | {"connector.class": "FileStreamSource"} | source)
    with closing(sqlite3.connect(rig.output, isolation_level=None)) as database:
        database.execute("CREATE TABLE lines (at bigint, severity text, text text)")
        url = f"jdbc:sqlite:{rig.output}"
        rig.once({"name": "out", "connector.class": "JdbcSink", "topics": "lines", "connection.url": url} | sink)
        return database.execute("SELECT text FROM lines").fetchall()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "sink"),
    [
        pytest.param(JSON | steps(RESHAPE), {}, id="the source renames", marks=pytest.mark.prove),
        pytest.param(JSON | steps(RESHAPE, *REKEY), {}, id="the source sets another key"),
        pytest.param(steps(PARSE, RESHAPE), {}, id="a transform of the source parses"),
        pytest.param(JSON, steps(RESHAPE), id="the sink renames", marks=pytest.mark.prove),
        pytest.param({}, steps(PARSE, RESHAPE), id="a transform of the sink parses"),
    ],
)
def test_a_new_field_does_not_stop_a_table_of_reshaped_log_records(
    rig: ConnectRig, source: dict[str, str], sink: dict[str, str]
) -> None:
    line = '{"time": "2026-11-24T14:49:01Z", "level": "warn", "msg": "slow"}'
    assert rows_after(rig, source, sink, line) == [("slow",)]


@pytest.mark.slow
@pytest.mark.parametrize("source", [UNPARSED, JSON | {"parser.log.fields": "false"} | steps(RESHAPE)])
def test_a_file_of_plain_data_needs_a_column_for_each_field(rig: ConnectRig, source: dict[str, str]) -> None:
    lines = '{"text": "fits"}\n{"text": "slow", "level": 3}'
    assert rows_after(rig, source, {"errors.tolerance": "all"}, lines) == [("fits",)]


@pytest.mark.parametrize("has_schema", [False, True])
@pytest.mark.parametrize(
    ("kind", "kept"), [("ReplaceField$Value", {}), ("RenameFields", {"level_": "WARN", "ts_": "1795531741.123456"})]
)
def test_a_field_that_a_parser_keeps_does_not_block_a_rename(kind: str, kept: dict[str, str], has_schema: bool) -> None:
    value = parser_of(JSON).value('{"ts": 1795531741.123456, "level": "WARN", "msg": "slow"}', {}, NOW)
    chain = Chain(build_steps(steps({"type": kind, "renames": "timestamp:ts,severity:level"})))
    (record,) = chain.apply([Record("t", value, value_schema=infer_schema(value) if has_schema else None)]).records
    assert record.value == {"ts": 1795531741123, "level": "warning", "message": "slow", **kept}
    if record.value_schema is not None:
        assert (record.value_schema.fields.keys(), record.value_schema.fields["ts"].type) == (
            record.value.keys(),
            "int64",
        )


def test_warnings_about_omitted_fields_end_with_a_notice(caplog: pytest.LogCaptureFixture) -> None:
    OmissionWarnings("add it").warn("the table t", map(str, range(2000)))
    assert len(caplog.messages) == 21
    assert "too many fields" in caplog.messages[-1]
