"""CSV and JSON files as people save them, read as log lines or as plain data."""

from __future__ import annotations

import csv
import io
import os
import random
import time
import zlib
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from moldau.connect import BadSettings, Positions
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.files.checksums import Checksum, ContentChecksums
from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.positions import LineBlock
from moldau.connect.files.records.csv_rows import CsvRowAssembler
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from tests.connect.matrices import prove_off_diagonal
from tests.support.line_parsers import parser_of

CSV = {"parser": "csv", "parser.log.fields": "false"}
JSON = {"parser": "json", "parser.log.fields": "false"}
ROWS = [{"id": "1", "user": "ann"}, {"id": "2", "user": "bob"}]


def read(path: Path, content: str | bytes, settings: dict[str, str]) -> tuple[list[Any], Counter[str]]:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    topics = MemoryTopics()
    source = FileSource("c", {"file": str(path), "topic": "t", **settings})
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
        "Users of March\nid;user\n1;ann\n2;bob\n",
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
        ("#Fields: a,b\n#Fields: a,b\n1,2\n#Fields: b,a\n", [{"a": "1", "b": "2"}]),
        ("my tags\na;b\nc;d\n", [{"my tags": "a;b"}, {"my tags": "c;d"}]),
        ("my tags\na|b\n", [{"my tags": "a|b"}]),
        ("name|alias\nann\n", [{"name|alias": "ann"}]),
        ("Full name\nLee, Ann\nRay, Bob\n", [{"unparsed_line": "Lee, Ann"}, {"unparsed_line": "Ray, Bob"}]),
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
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    for line in ("", "sep=;", "Users of March", "", "id;user", "1;ann", "2;bob"):
        with path.open("a") as file:
            file.write(f"{line}\n")
        topics.run(FileSource("c", {"file": str(path), "topic": "t", **CSV}))
    assert [record.value for record in topics.records] == ROWS


def test_skipped_lines_are_counted(tmp_path: Path) -> None:
    counts = read(tmp_path / "a.csv", "Users of March\n\nid,user\n1,ann\n\n2,bob\nid,user\n", CSV)[1]
    assert counts == {"title_lines": 1, "blank_lines": 1, "repeated_headers": 1}


def test_guesses_are_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    read(tmp_path / "a.csv", "Users of March\nid;user\n1;ann\nid;user\nid;user\n", CSV | {"batch.size": "1"})
    assert [caplog.text.count(text) for text in ("is in line 2", "delimiter is ';'", "repeats its")] == [1, 1, 1]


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
    rng = random.Random(1)
    table = parser_of({"parser": "csv", "parser.csv.columns": "a,b,c"}).table
    for _ in range(200):
        rows = [["".join(rng.choices('x\n,"', k=rng.randrange(5))) for _ in range(3)] for _ in range(5)]
        written = io.StringIO()
        csv.writer(written, lineterminator="\n").writerows(rows)
        assembler = CsvRowAssembler(0, table_of=lambda _: table)
        texts = []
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


def run(topics: MemoryTopics, path: Path, settings: dict[str, str] = CSV, *, once: bool = False) -> list[Any]:
    """The values that a new start finds."""
    before = len(topics.records)
    source = FileSource("c", {"file": str(path), "topic": "t", **settings})
    source.once = once
    topics.run(source)
    return [record.value for record in topics.records[before:]]


@pytest.mark.parametrize(
    ("first", "delimiter", "settings"),
    [
        ("id,user\n0,eve\n", ",", {}),
        ("sep=:\nid:user\n0:eve\n", ":", {}),
        ("#Fields: id user\n0 eve\n", " ", {}),
        ("id,user\n0,eve\n", ",", {"read.from": "end"}),
        ("a,b\n0,eve\n", ",", {"parser.csv.columns": "id,user", "parser.csv.header": "true"}),
    ],
)
def test_a_truncated_file_without_a_header_keeps_its_columns(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, first: str, delimiter: str, settings: dict[str, str]
) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    path.write_text(first)
    run(topics, path, CSV | settings)
    values = []
    for content in ("1,ann\n", "1,ann\n2,bob\n", "2,bob\n"):
        path.write_text(content.replace(",", delimiter))
        values += run(topics, path, CSV | settings)
    assert values == [*ROWS, ROWS[1]]
    assert caplog.text.count("the previous columns are used") == 2


@pytest.mark.parametrize(
    ("first", "second", "row", "warning"),
    [
        ("id,user\n", "user,id\nann,1\n", ROWS[0], None),
        ("id,user\n", "id,2026\n1,5\n", {"id": "1", "2026": "5"}, None),
        ("id,user\n", "x,ann\ny,bob\n", {"x": "y", "ann": "bob"}, "has only new names"),
        ("id,user\n", "a,b,2026\n1,2,3\n", {"a": "1", "b": "2", "2026": "3"}, "has only new names"),
        ("2024,2025\n", "2026,2027\n1,2\n", {"2026": "1", "2027": "2"}, "looks like data"),
    ],
)
def test_a_new_header_replaces_the_earlier_one(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, first: str, second: str, row: Any, warning: str | None
) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    path.write_text(first)
    run(topics, path)
    caplog.clear()
    path.write_text(second)
    assert run(topics, path) == [row]
    assert warning in caplog.text if warning else "its header" not in caplog.text


def test_a_header_that_only_later_rows_reveal_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    path.write_text("Users of March\nid;user\n")
    run(topics, path)
    path.write_text("Users of March\nid;user\n1;ann\n2;bob\n")
    assert run(topics, path) == ROWS
    assert "Earlier records were sent with other columns" in caplog.text


def export(path: Path, price: int, count: int = 1000, *, in_place: bool = True) -> None:
    written = path if in_place else path.with_name("new")
    written.write_text("id,price\n" + "".join(f"{row},{price if row == 500 else 100}\n" for row in range(count)))
    os.utime(written, ns=(0, time.time_ns()))  # the file system's own clock may not have moved
    written.replace(path)


@pytest.mark.slow
@pytest.mark.parametrize(("in_place", "restarts"), prove_off_diagonal([True, False], [False, True]))
def test_an_export_is_read_again_if_any_row_has_changed(tmp_path: Path, in_place: bool, restarts: bool) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    source = FileSource("c", {"file": str(path), "topic": "t", **CSV})
    counts = []
    source.start(Positions())
    for price, count in ((100, 1000), (100, 1000), (999, 1000), (100, 1000), (100, 1002), (555, 1003)):
        export(path, price, count, in_place=in_place)
        if restarts:
            counts.append(len(run(topics, path)))
        else:
            counts.append(sum(len(batch.records) for batch in iter(lambda: source.poll(0), None)))
    source.stop()
    assert counts == [1000, 0, 1000, 1000, 2, 1003]


def test_a_crash_within_an_export_repeats_no_row(tmp_path: Path) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    export(path, 100)
    topics.run(FileSource("c", {"file": str(path), "topic": "t", "batch.size": "100", **CSV}), batches=3)
    run(topics, path)
    assert [record.value["id"] for record in topics.records] == list(map(str, range(1000)))
    assert run(topics, path) == []


@pytest.mark.parametrize(
    "added", [{}, {"header": "sep=,\nid,user", "checked": 14, "checksum": zlib.crc32(b"id,user\n1,ann\n")}]
)
def test_offsets_with_and_without_header_and_checksum_are_resumed(tmp_path: Path, added: dict[str, Any]) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    path.write_text("id,user\n1,ann\n2,bob\n")
    generation = f"{path.stat().st_dev:x}-{path.stat().st_ino:x}-14-{zlib.crc32(path.read_bytes()[:14]):08x}"
    offset = {"position": 14, "line": 8, "check": zlib.crc32(b"1,ann\n"), "seen": 1}
    topics.positions.set({"filename": str(path), "generation": generation}, offset | added)
    assert (run(topics, path), run(topics, path)) == (ROWS[1:], [])


def test_a_line_that_once_reads_too_early_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    path.write_text("id,user\n1,a")
    assert run(topics, path, once=True) == [{"id": "1", "user": "a"}]
    assert "may be incomplete" in caplog.text
    path.write_text("id,user\n1,ann\n")
    run(topics, path, once=True)
    assert "split into two records" in caplog.text


@pytest.mark.parametrize("content", ["id,user\n1,ann", "id,user\r1,ann\r"])
def test_an_old_line_that_only_gets_its_end_is_not_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, content: str
) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    path.write_bytes(content.encode())
    os.utime(path, (1000, 1000))
    run(topics, path, once=True)
    path.write_bytes(content.encode() + (b"2,bob\r" if "\r" in content else b"\n2,bob\n"))
    assert (run(topics, path, once=True), caplog.text) == (ROWS[1:], "")


def test_a_recent_last_line_can_be_left_for_the_next_run(tmp_path: Path) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    settings = CSV | {"last.line.wait.ms": "3600000"}
    path.write_text("id,user\n1,ann\n2,b")
    assert run(topics, path, settings, once=True) == ROWS[:1]
    path.write_text("id,user\n1,ann\n2,bob")
    os.utime(path, (1000, 1000))
    assert run(topics, path, settings, once=True) == ROWS[1:]


def test_a_running_source_reads_a_last_line_after_the_wait(tmp_path: Path) -> None:
    assert read(tmp_path / "a.csv", "id,user\n1,ann\n2,bob", CSV | {"last.line.wait.ms": "0"})[0] == ROWS


@pytest.mark.parametrize(("stop_after", "batch_size"), prove_off_diagonal(range(1, 7), ["1", "2000"]))
@pytest.mark.parametrize(
    "lines",
    [
        ["#Fields: id user", "1 ann", "#Fields: user id", "bob 2", "#Fields: id user", "1 ann"],
        ["id;user", "1;ann", "\ufeffuser;id", '"bob";2', "id;user", "1;ann"],
    ],
)
def test_a_later_header_names_the_rows_after_it_also_after_a_restart(
    tmp_path: Path, lines: list[str], stop_after: int, batch_size: str
) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    rows = []
    for count in (stop_after, len(lines)):
        path.write_text("".join(f"{line}\n" for line in lines[:count]))
        rows += run(topics, path, CSV | {"batch.size": batch_size}, once=True)
    assert rows == [*ROWS, ROWS[0]]


def test_a_later_header_may_add_columns_and_outlasts_a_truncation(tmp_path: Path) -> None:
    topics = MemoryTopics()
    path = tmp_path / "a.csv"
    path.write_text("id,user\n1,ann\nid,city,user\n2,Brno,bob\n")
    assert run(topics, path, once=True) == [ROWS[0], ROWS[1] | {"city": "Brno"}]
    path.write_text("3,Linz,eve\n")
    assert run(topics, path, once=True) == [{"id": "3", "city": "Linz", "user": "eve"}]


@pytest.mark.parametrize(("start", "warnings"), [("beginning", 0), ("end", 1)])
def test_a_skipped_part_that_may_have_further_headers_is_reported(tmp_path, caplog, start, warnings):
    path = tmp_path / "users.csv"
    topics = MemoryTopics()
    path.write_text("id,user\n1,ann\nuser,id\nbob,2\n")
    for row in ("", "eve,3\n", "joe,4\n"):
        with path.open("a") as file:
            file.write(row)
        topics.run(FileSource("c", {"file": str(path), "topic": "t", "read.from": start, **CSV}))
    assert caplog.text.count("Any other header before that byte") == warnings


@pytest.mark.parametrize(("later_ms", "is_compared"), [(1, False), (1000, True)])
def test_a_large_export_that_grows_in_place_is_compared_after_a_pause(tmp_path, later_ms, is_compared):
    path = tmp_path / "users.csv"
    rows = b"1,ann\n" * 200_000
    files = OsLogFiles()
    checksums = ContentChecksums({"g": Checksum(len(rows), zlib.crc32(rows))})
    matches = []
    for content, modified_ms in ((rows, 0), (b"2" + rows[1:] + b"3,eve\n", later_ms)):
        path.write_bytes(content)
        os.utime(path, ns=(0, modified_ms * 10**6))
        with path.open("rb") as file:
            matches.append(checksums.matches("g", files, file.fileno(), files.fstat(file.fileno())))
    assert matches == [True, not is_compared]
