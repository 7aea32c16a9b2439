"""Rows of CSV."""

from __future__ import annotations

import csv
import io
import random

import pytest

from moldau.connect.settings import BadSettings
from tests.support.line_parsers import AT, parser_of, value_of_line

TYPED = {"parser": "csv", "parser.csv.columns": "time,level,message,took:float,n:int"}


def test_columns_are_converted_to_their_declared_types() -> None:
    expected = {"timestamp": AT, "severity": "warning", "message": 'a, "b"', "took": 0.5, "n": None}
    expected |= {"time": "2026-11-24 14:49:01", "level": "WARN"}
    assert value_of_line(TYPED, '2026-11-24 14:49:01,WARN,"a, ""b""",0.5,') == expected


@pytest.mark.parametrize(
    "line", ["", "a,b,c,1", "a,b,c,1,2,3", "a,b,c,1,x", "a,b,c,nan,1", 'a,b,"c,1,2', 'a,b,"c"d,1,2']
)
def test_a_row_that_does_not_fit_is_unparsed(line: str) -> None:
    assert value_of_line(TYPED, line) is None


@pytest.mark.parametrize("header", ["Timestamp,LogLevel,Message", "TIME,LEVEL,MESSAGE"])
def test_common_fields_may_have_capitals(header: str) -> None:
    found = parser_of({"parser": "csv"}).with_header(header).parse("2026-11-24 14:49:01,Information,up")
    assert (found.timestamp, found.severity, found.message) == (AT, "info", "up")


def test_each_file_has_the_columns_of_its_header() -> None:
    parser = parser_of({"parser": "csv"})
    assert parser.needs_header
    assert parser.with_header('a,"b,c",a,').parse("1,2,3,4").fields == {
        "a": "1",
        "b,c": "2",
        "a_3": "3",
        "column_4": "4",
    }
    assert parser.with_header("x").parse("1").fields == {"x": "1"}
    named = parser_of({"parser": "csv", "parser.csv.columns": "n:int", "parser.csv.header": "true"})
    assert named.needs_header
    assert named.with_header("x").parse("1").fields == {"n": 1}


@pytest.mark.parametrize(("setting", "delimiter", "quote"), [(",", ",", '"'), ("tab", "\t", "'"), ("^", "^", "]")])
def test_it_reads_what_the_csv_module_writes(setting: str, delimiter: str, quote: str) -> None:
    settings = {"parser.csv.columns": "a,b,c", "parser.csv.delimiter": setting, "parser.csv.quote": quote}
    rng = random.Random(setting)
    parser = parser_of({"parser": "csv", **settings})
    for _ in range(300):
        row = ["".join(rng.choices(f"x \\\n{delimiter}{quote}", k=rng.randrange(5))) for _ in range(3)]
        written = io.StringIO()
        csv.writer(written, delimiter=delimiter, quotechar=quote).writerow(row)
        assert list(parser.parse(written.getvalue()[:-2]).fields.values()) == row


@pytest.mark.parametrize(
    ("name", "text"), [("columns", "a,a"), ("columns", "a:date"), ("delimiter", "||"), ("quote", ",")]
)
def test_invalid_csv_settings_are_rejected(name: str, text: str) -> None:
    with pytest.raises(BadSettings, match=f"parser.csv.{name}"):
        parser_of({"parser": "csv", f"parser.csv.{name}": text})
