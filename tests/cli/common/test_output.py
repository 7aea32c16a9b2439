"""Tables, JSON, one object a line, names; and asking before what cannot be undone."""

from __future__ import annotations

import json
import sys
from typing import Any

import click
import pytest
from confluent_kafka import KafkaError

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import (
    ROWS_PER_PAGE,
    ClientErrorPrinter,
    confirm,
    emit_object,
    emit_pages,
    emit_rows,
    message,
    path_table,
    table,
)

ROWS: list[dict[str, Any]] = [
    {"name": "a", "size": 1, "internal": False, "on": [1, 2]},
    {"name": "long-name", "size": None, "internal": True, "on": []},
]


def test_table_is_aligned_with_numbers_to_the_right() -> None:
    assert table(("name", "size", "internal", "on"), ROWS) == [
        "NAME       SIZE  INTERNAL  ON",
        "a             1  no        1,2",
        "long-name     -  yes       -",
    ]
    assert table(("name", "in_sync"), []) == ["NAME  IN SYNC"]


def test_an_object_in_a_table_is_json() -> None:
    assert table(("data",), [{"data": {"owner": "Zoë", "open": None}}])[1] == '{"owner": "Zoë", "open": null}'


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ("json", json.dumps(ROWS, indent=2) + "\n"),
        ("ndjson", "".join(json.dumps(row) + "\n" for row in ROWS)),
        ("name", "a\nlong-name\n"),
        ("table", "NAME       SIZE\na             1\nlong-name     -\n"),
    ],
)
def test_rows_are_printed_in_each_output_format(form: str, expected: str, capsys: pytest.CaptureFixture[str]) -> None:
    emit_rows(form, ("name", "size"), ROWS)
    assert capsys.readouterr().out == expected


@pytest.mark.parametrize(
    ("form", "expected"),
    [("json", '{\n  "name": "a"\n}\n'), ("ndjson", '{"name": "a"}\n'), ("name", "a\n"), ("table", "one\ntwo\n")],
)
def test_an_object_is_printed_in_each_output_format(
    form: str, expected: str, capsys: pytest.CaptureFixture[str]
) -> None:
    emit_object(form, {"name": "a"}, lambda: ["one", "two"])
    assert capsys.readouterr().out == expected


def test_messages_are_not_data(capsys: pytest.CaptureFixture[str]) -> None:
    message("hello")
    shown = capsys.readouterr()
    assert (shown.out, shown.err) == ("", "hello\n")


def test_confirm_needs_a_yes_or_a_terminal(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    confirm("Delete?", yes=True)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: False, raising=False)
    with pytest.raises(CliError) as refused:
        confirm("Delete?", yes=False)
    assert refused.value.code is Exit.USAGE
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True, raising=False)
    asked: list[str] = []
    monkeypatch.setattr(click, "confirm", lambda text, **_: asked.append(text) or len(asked) == 1)
    confirm("Delete?", yes=False)
    assert asked == ["Delete?"]
    with pytest.raises(click.exceptions.Exit) as declined:
        confirm("Delete?", yes=False)
    assert declined.value.exit_code == Exit.ERROR
    assert capsys.readouterr().err == "Nothing was changed.\n"


def test_of_a_long_path_the_end_is_kept() -> None:
    rows = [{"file": "/var/log/apt/history.log", "lines": 7}]
    assert path_table(("file", "lines"), rows, 31)[1] == "/var/log/apt/history.log      7"
    assert path_table(("file", "lines"), rows, 23)[1] == "…apt/history.log      7"


def test_a_repeated_client_error_is_printed_once_a_minute(capsys: pytest.CaptureFixture[str]) -> None:
    now_s = 5.0
    tell = ClientErrorPrinter(lambda: now_s)
    down = KafkaError(KafkaError._TRANSPORT, "down")
    unknown = KafkaError(KafkaError._RESOLVE, "who?")
    for error in (down, unknown, down, down):
        tell(error)
    assert capsys.readouterr().err == "warning: down\nwarning: who?\n"
    now_s += 60.0
    tell(down)
    assert capsys.readouterr().err == "warning: down\n"


@pytest.mark.parametrize("count", [0, 1, ROWS_PER_PAGE, ROWS_PER_PAGE * 2 + 1])
def test_paged_output_has_the_same_rows_as_unpaged(count: int, capsys: pytest.CaptureFixture[str]) -> None:
    rows = [{"name": f"n{number}", "size": number} for number in range(count)]
    emit_pages("json", ("name",), iter(rows))
    assert json.loads(capsys.readouterr().out) == rows
    emit_pages("ndjson", ("name",), iter(rows))
    assert [json.loads(line) for line in capsys.readouterr().out.splitlines()] == rows
    emit_pages("name", ("name",), iter(rows))
    assert capsys.readouterr().out.split() == [row["name"] for row in rows]
    emit_pages("table", ("name", "size"), iter(rows))
    assert [line.split() for line in capsys.readouterr().out.splitlines()] == [
        ["NAME", "SIZE"],
        *([row["name"], str(row["size"])] for row in rows),
    ]


def test_paged_output_holds_at_most_two_pages_in_memory() -> None:
    alive = 0

    class Counted(dict[str, Any]):
        def __init__(self) -> None:
            nonlocal alive
            alive += 1
            assert alive <= 2 * ROWS_PER_PAGE
            super().__init__(name="x")

        def __del__(self) -> None:
            nonlocal alive
            alive -= 1

    emit_pages("ndjson", ("name",), (Counted() for _ in range(5 * ROWS_PER_PAGE)))


def test_a_very_long_cell_widens_no_column() -> None:
    assert table(("name", "on"), [{"name": "x" * 5000, "on": "a"}, {"name": "y", "on": "b"}]) == [
        "NAME  ON",
        "x" * 5000 + "  a",
        "y     b",
    ]


def test_a_name_can_neither_add_lines_nor_control_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    name = "ä\n\x1b[2J"
    escaped = r"ä\n\x1b[2J"
    emit_rows("table", ["name"], [{"name": [name]}])
    emit_rows("name", ["name"], [{"name": name}])
    emit_object("table", {}, lambda: [f"\t{name}"])
    assert capsys.readouterr().out.splitlines() == ["NAME", escaped, escaped, f"\t{escaped}"]
