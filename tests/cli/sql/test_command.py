"""`moldau sql`: its outputs, its scripts and its shell."""

import csv
import io
import json
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pyarrow.parquet as pq
import pytest
from confluent_kafka import Producer

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.sql.completion import Completer
from moldau.cli.sql.line_editor import History
from moldau.sql import connect
from moldau.sql.declarations.tokens import is_complete, split_statements
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.topic_admin import make_topics

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topics(address, ["web-logs"])
        producer = Producer({"bootstrap.servers": address})
        for value in '{"path":"/","status":200}', '{"path":"/a","status":404}', '{"path":':
            producer.produce("web-logs", value)
        assert producer.flush(30) == 0
        del producer
        yield address


@pytest.fixture
def sql(address, capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("MOLDAU_SQL_HISTORY", "history")

    def call(*arguments, code=Exit.OK):
        returned = run(["sql", "-b", address, *arguments])
        printed = capsys.readouterr()
        assert returned == code, printed.err
        return printed

    return call


def test_a_table_aligns_wide_characters_and_escapes_control_characters(sql):
    printed = sql("FROM (VALUES ('日本', 1.5), ('a' || chr(27), NULL)) t(my_name, n)").out
    assert printed.splitlines() == ["my_name     n", "日本      1.5", "a\\x1b    NULL"]


def test_json_is_valid_and_exact(sql):
    values = {
        "12345678901234567890.12": Decimal("12345678901234567890.12"),
        "170141183460469231731687303715884105727": 2**127 - 1,
        "340282366920938463463374607431768211455::UHUGEINT": 2**128 - 1,
        "['nan'::DOUBLE, '-inf', NULL]": ["NaN", "-Infinity", None],
        "0.1::FLOAT": Decimal("0.1"),
        "{'at': [[TIMESTAMPTZ '2024-01-01 00:00:00Z'], []]}": {"at": [["2024-01-01T01:00:00+01:00"], []]},
        "MAP {1: 'a\"'}": {"1": 'a"'},
        "'{\"a\":\n1}'::JSON": {"a": 1},
        "'\\xff'::BLOB": "/w==",
        "INTERVAL 1 MONTH": "1 month",
        "'101'::BIT": "101",
        "'12:00:00+02'::TIMETZ": "12:00:00+02",
        "'123'::BIGNUM": 123,
        "(1, 'a')": [1, "a"],
        "NULL": None,
    }
    query = f"SET TimeZone = 'Europe/Prague'; SELECT {', '.join(f'{value} AS v' for value in values)}"
    [row] = json.loads(sql(query, "--output", "json").out, parse_float=Decimal)
    assert list(row.values()) == list(values.values())


def test_empty_and_long_results(sql):
    assert sql("FROM range(0)", "--output", "json").out == "[]\n"
    assert json.loads(sql("FROM range(2500)", "--output", "json").out) == [{"range": n} for n in range(2500)]


def test_a_file_gets_its_format_from_its_name_and_survives_a_failure(sql):
    query = "SELECT sum(9007199254740993) AS total, '' AS empty, NULL::TEXT AS missing"
    sql(query, "--to", "r.parquet")
    assert pq.read_table("r.parquet").to_pylist() == [{"total": 9007199254740993, "empty": "", "missing": None}]
    sql(query, "--to", "r.csv")
    assert "1 unreadable record" in sql('FROM "web-logs"', "--to", "r.csv", "--strict", code=Exit.CHECK_FAILED).err
    assert Path("r.csv").read_text() == 'total,empty,missing\n9007199254740993,"",\n'


def test_a_script_without_a_query_prints_its_views(sql):
    script = "CREATE MATERIALIZED VIEW a AS SELECT 'é' x; -- ;\r\nCREATE MATERIALIZED VIEW b AS FROM a"
    Path("s.sql").write_bytes(script.encode("utf-16"))
    assert sql("s.sql").out == "a:\nx\né\n\nb:\nx\né\n"
    assert "there are 2 results" in sql("-f", "s.sql", "--output", "csv", code=Exit.USAGE).err


def test_an_error_in_standard_input_names_its_line(sql, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"SELECT 1;\n\nSELECT nope;")))
    assert "error: standard input, line 3: Binder Error" in sql(code=Exit.ERROR).err


def test_the_shell_continues_after_errors_and_remembers_statements(sql, monkeypatch):
    typed = ["SELECT nope;", "SELECT", KeyboardInterrupt, ".mode csv", "SELECT ';", "' a;", " .tables", EOFError]
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr("builtins.input", Mock(side_effect=typed))
    assert sql().out == 'a\n";\n"\nname\nweb-logs\n'
    assert History().load() == ["SELECT nope;", ".mode csv", "SELECT ';\n' a;"]
    assert Path("history").stat().st_mode & 0o077 == 0


def test_completion_of_topics_columns_and_keywords(address):
    with connect(address) as database:
        matches = Completer(database).matches
        assert matches("FROM ", "we", "") == ['"web-logs"']
        assert matches("FROM latest('", "", "") == ["web-logs"]
        assert matches("SELECT ", "w.st", ' FROM "web-logs" w') == ["w.status"]
        assert matches("", "SELE", "") == ["SELECT"]


def test_statements_end_only_outside_of_strings_and_comments():
    assert all(map(is_complete, ["", "-- a", "SELECT 'é'; -- it's", "SELECT 1; /* a */"]))
    assert not any(map(is_complete, ["SELECT 1 -- ;", "SELECT $$;", "SELECT 1; /* ;", 'SELECT ";']))
    assert list(split_statements("'é';; b;\n/* open")) == ["'é'", "      b", "\n/* open"]


@pytest.mark.parametrize("code", ["raise SystemExit", "raise EOFError"])
def test_the_shell_survives_the_module_of_a_script(sql, monkeypatch, code):
    Path("exiting.py").write_text(code)
    Path("s.sql").write_text("CREATE FUNCTION f AS 'exiting:f'")
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr("builtins.input", Mock(side_effect=[".read s.sql", "SELECT 1 a;", EOFError]))
    assert sql().out == "a\n1\n"


def test_a_comment_is_no_option_and_an_unknown_extension_is_rejected(sql):
    assert sql("-- one\nSELECT 1 a").out == "a\n1\n"
    assert "no format for .gz" in sql("SELECT 1", "--to", "r.csv.gz", code=Exit.USAGE).err


def test_formulas_in_csv_are_reported_or_escaped(sql):
    formulas = ["=1+1", "+49", "-1+1", "@a", "\t=1", "\r=1", '=f("a",\n=2)']
    harmless = ["a,=1", 'a",\n=1', "a=1", "-5", "-1.5e-07", ""]
    values = ", ".join(f"('{text}')" for text in formulas + harmless)
    query = f'SELECT text AS "=a", -2.5 AS b, text FROM (VALUES {values}) t(text)'
    for flags, mark in (([], ""), (["--escape-formulas"], "'")):
        printed = sql(query, "--output", "csv", *flags)
        rows = [[text, "-2.5", text] for text in [mark + formula for formula in formulas] + harmless]
        assert list(csv.reader(io.StringIO(printed.out, newline=""))) == [[f"{mark}=a", "b", "text"], *rows]
        assert ("15 cells as formulas" in printed.err) == (not flags)
    assert (
        sql(f"COPY ({query}) TO 'a.csv'; COPY ({query}) TO 'a.tsv' (SEP '\t')").err.count("15 cells as formulas") == 2
    )
    assert not sql("COPY (SELECT NULL AS a, -1 AS b) TO 'a.tsv' (SEP '\t'); SELECT -1 AS a", "--output", "csv").err
