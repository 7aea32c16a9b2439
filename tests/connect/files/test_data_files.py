"""CSV and JSON files as people save them, read as log lines or as plain data."""

from __future__ import annotations

import csv
import io
import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from moldau.connect import BadSettings
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.files.positions import LineBlock
from moldau.connect.files.records.csv_rows import CsvRowAssembler
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from tests.support.line_parsers import parser_of

CSV = {"parser": "csv", "parser.log.fields": "false"}
JSON = {"parser": "json", "parser.log.fields": "false"}
ROWS = [{"id": "1", "user": "ann"}, {"id": "2", "user": "bob"}]


def read(path: Path, content: str | bytes, settings: dict[str, str]) -> tuple[list[Any], Counter[str]]:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    topics, source = MemoryTopics(), FileSource("c", {"file": str(path), "topic": "t", **settings})
    topics.run(source)
    return [record.value for record in topics.records], source.counts


@pytest.mark.parametrize("batch_size", ["1", "2000"])
@pytest.mark.parametrize(
    "content",
    [
        "\n \nid,user\n1,ann\n2,bob\n",
        "\ufeffsep=;\r\nid;user\r\n1;ann\r\n2;bob\r\n",
        "id;user\n1;ann\n2;bob\n",
        "id\tuser\r\n1\tann\r\n2\tbob\r\n".encode("utf-16"),
        'id, "user"\n1, "ann"\n2, bob\n',
        "id | user\n1  | ann\n2  | bob\n",
        "Users\nid,user\n1,ann\n2,bob\n",
        "Users of March;\n;\nid;user\n1;ann\n2;bob\n",
        "# users, by id, of March\n# version 2\nid,user\n1,ann\n2,bob\n",
        "id,user\n\n1,ann\n,\n \n2,bob\n\n",
        "id,user\n1,ann,\n2,bob,\n",
        "id,user,\n1,ann\n2,bob\n",
        "id,user,\n1,ann,\n2,bob,\n",
        "id,user\n1,ann\nid,user\n\ufeffid,user\n2,bob\n",
        "#Software: IIS\n#Fields: id user\n1 ann\n#Fields: id user\n2 bob\n",
        "#Software: Exchange, 15\n#Fields: id,user\n1,ann\n2,bob\n",
        "#path\tconn\n#fields\tid\tuser\n#types\tcount\tstring\n1\tann\n2\tbob\n",
    ],
)
def test_the_header_is_found(tmp_path: Path, content: str | bytes, batch_size: str) -> None:
    assert read(tmp_path / "a.csv", content, CSV | {"batch.size": batch_size})[0] == ROWS


@pytest.mark.parametrize(
    ("content", "rows"),
    [
        (
            "name\nLee, Ann\nRay, Bob\nname\n",
            [{"unparsed_line": "Lee, Ann"}, {"unparsed_line": "Ray, Bob"}, {"name": "name"}],
        ),
        ("a;net (EUR,CZK)\nx;1,5\n", [{"a": "x", "net (EUR,CZK)": "1,5"}]),
        ("a;net, EUR\nx;1,5\n", [{"a": "x", "net, EUR": "1,5"}]),
        ("#Fields: a,b\n#Fields: a,b\n1,2\n#Fields: b,a\n", [{"a": "1", "b": "2"}, {"unparsed_line": "#Fields: b,a"}]),
        ("tags\na;b\nc;d\n", [{"tags": "a;b"}, {"tags": "c;d"}]),
        ("id,my tags\nx,a;b;c\ny,d;e;f\n", [{"id": "x", "my tags": "a;b;c"}, {"id": "y", "my tags": "d;e;f"}]),
        (",user\nx,ann\ny,bob\n", [{"column_1": "x", "user": "ann"}, {"column_1": "y", "user": "bob"}]),
        ("id,user\n1, ann \n", [{"id": "1", "user": " ann "}]),
        ("a;b;net, EUR\nx;y;1,5\n", [{"a": "x", "b": "y", "net, EUR": "1,5"}]),
        ("id,user\nx,ann,lee\ny,bob,ray\n", [{"unparsed_line": "x,ann,lee"}, {"unparsed_line": "y,bob,ray"}]),
        ("id,user,note\n1,Lee, Ann,\n", [{"unparsed_line": "1,Lee, Ann,"}]),
    ],
)
def test_no_row_passes_for_the_header(tmp_path: Path, content: str, rows: list[dict[str, str]]) -> None:
    assert read(tmp_path / "a.csv", content, CSV)[0] == rows


def test_merged_cells_above_the_header_are_a_title(tmp_path: Path) -> None:
    values, _ = read(tmp_path / "a.csv", "Who,,,What\nid,user,city,sum\n1,ann,Brno,5\n", CSV)
    assert values == [{"id": "1", "user": "ann", "city": "Brno", "sum": "5"}]


def test_a_file_that_grows_line_by_line_with_restarts(tmp_path: Path) -> None:
    topics, path = MemoryTopics(), tmp_path / "a.csv"
    for line in ("", "sep=;", "Users of March", "", "id;user", "1;ann", "2;bob"):
        with path.open("a") as file:
            file.write(f"{line}\n")
        topics.run(FileSource("c", {"file": str(path), "topic": "t", **CSV}))
    assert [record.value for record in topics.records] == ROWS


def test_skipped_lines_are_counted(tmp_path: Path) -> None:
    counts = read(tmp_path / "a.csv", "Users of March\n\nid,user\n1,ann\n\n2,bob\nid,user\n", CSV)[1]
    assert counts == {"title_lines": 1, "blank_lines": 1, "repeated_headers": 1}


def test_a_repeated_column_name_causes_a_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    read(tmp_path / "a.csv", "ssn,,,ssn\n1,2,3,4\n5,6,7,8\n", CSV | {"batch.size": "1"})
    assert caplog.text.count("has the column 'ssn' twice") == 1


@pytest.mark.parametrize(
    ("parser", "content"),
    [("csv", "\nlevel, user\n\nERROR, ann\n \n"), ("json", '\n{"level":"ERROR","user":"ann"}\n \n')],
)
def test_blank_lines_of_logs_are_no_records(tmp_path: Path, parser: str, content: str) -> None:
    values, _ = read(tmp_path / "a.log", content, {"parser": parser})
    assert [(value["severity"], value["user"]) for value in values] == [("error", "ann")]


def test_quoted_line_breaks_stay_in_their_cell(tmp_path: Path) -> None:
    values, _ = read(tmp_path / "a.csv", 'id,"long\nnote"\n1,"a\n\nb,c"\n2,d\n', CSV | {"batch.size": "1"})
    assert values == [{"id": "1", "long\nnote": "a\n\nb,c"}, {"id": "2", "long\nnote": "d"}]


def test_a_stray_quote_costs_only_its_line(tmp_path: Path) -> None:
    content = 'id,user\n0,"eve\n1,ann\n2,"bob"\n3,"joe\n1,ann\n'
    values, _ = read(tmp_path / "a.csv", content, CSV | {"multiline.wait.ms": "0"})
    assert values == [{"unparsed_line": '0,"eve'}, *ROWS, {"unparsed_line": '3,"joe'}, ROWS[0]]


def test_rows_are_the_same_wherever_blocks_end() -> None:
    rng, table = random.Random(1), parser_of({"parser": "csv", "parser.csv.columns": "a,b,c"}).table
    for _ in range(200):
        rows = [["".join(rng.choices('x\n,"', k=rng.randrange(5))) for _ in range(3)] for _ in range(5)]
        written = io.StringIO()
        csv.writer(written, lineterminator="\n").writerows(rows)
        assembler, texts = CsvRowAssembler(lambda _: table, 0), []
        rest = LineBlock("a", "1", written.getvalue().encode(), 0)
        while rest.data:
            block, rest = rest.cut(rng.randint(1, 4))
            for whole in assembler.whole(block, 0):
                texts += [text for _, some in assembler.split(whole, 2) for text in some]
        assert [list(table.fields(text).values()) for text in texts] == rows


def test_plain_csv_has_its_columns_and_no_others(tmp_path: Path) -> None:
    row = {"timestamp": "2026-11-24 14:49:01", "severity": "3", "message": "up", "file": "b.pdf", "level": "WARN"}
    assert read(tmp_path / "a.csv", f"{','.join(row)}\n{','.join(row.values())}\n", CSV)[0] == [row]


def test_plain_json_is_unchanged(tmp_path: Path) -> None:
    line = '{"ts":1795531741,"msg":"up","file":{"tags":{}},"rate":0.12345678901234567890,"prices":[12.50]}'
    values, counts = read(tmp_path / "a.json", f"{line}\n[1]\n", JSON)
    encode = JsonConverter({"schemas.enable": "false"}).for_topic("t").encode
    assert [encode(value, None) for value in values] == [line.encode(), b'{"unparsed_line":"[1]"}']
    assert counts == {"unparsed_lines": 1}


def test_plain_data_that_is_too_large_is_sent_in_pieces(tmp_path: Path) -> None:
    line = '{"note":"%s"}' % ("word " * 4000)
    values, counts = read(tmp_path / "a.json", f"{line}\n", JSON | {"record.max.bytes": "8192"})
    assert ("".join(value["unparsed_line"] for value in values), counts) == (line, {"oversized_lines": 1})


@pytest.mark.parametrize("settings", [{"parser": "auto"}, {"container.format": "cri"}, {"parser.level.field": "a"}])
def test_plain_data_rejects_the_settings_of_logs(settings: dict[str, str]) -> None:
    with pytest.raises(BadSettings, match=r"parser\.log\.fields"):
        FileSource("c", {"file": "a", "topic": "t", **JSON, **settings})
