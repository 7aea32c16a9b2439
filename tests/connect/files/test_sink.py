"""The file sink."""

from __future__ import annotations

import json
from decimal import Decimal
from pathlib import Path

import pytest

from moldau.connect import BadSettings, Schema, SinkRecord
from moldau.connect.files.sink import FileSink, java_text
from moldau.connect.testing import MemoryGroup, SinkContract


class TestContract(SinkContract):
    connector = FileSink

    @pytest.fixture(autouse=True)
    def _file(self, tmp_path: Path) -> None:
        self.path = tmp_path / "out"

    def settings(self) -> dict[str, str]:
        return {"file": str(self.path), "format": "json"}

    def stored(self) -> list[int]:
        return [json.loads(line)["id"] for line in self.path.read_text().splitlines()]


def group(*values: object) -> MemoryGroup:
    return MemoryGroup(SinkRecord("lines", 0, offset, None, value) for offset, value in enumerate(values))


def test_it_prints_what_java_prints(capsysbinary: pytest.CaptureFixture[bytes]) -> None:
    records = group("é", None, {"a": [1, True, None], "b": 1e10}, Decimal("1.50"), "\ud800", b"\xff")
    records.run(FileSink("out", {}))
    assert capsysbinary.readouterr().out == "é\nnull\n{a=[1, true, null], b=1.0E10}\n1.50\n".encode() + b"\xff\n"
    assert [each.offset for each in records.refused] == [4]
    schema = Schema("struct", fields={"a": Schema("int8"), "b": Schema("string", optional=True), "c": Schema("string")})
    assert java_text({"c": "x", "b": None, "a": 1}, schema) == "Struct{a=1,c=x}"


def test_a_line_that_a_crash_cut_is_ended(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "out").write_text("one\ntw")
    group("two").run(FileSink("out", {"file": str(tmp_path / "out")}))
    assert (tmp_path / "out").read_text() == "one\ntw\ntwo\n"
    assert "ends within a line" in caplog.text


def test_an_unwritable_file_is_a_bad_setting(tmp_path: Path) -> None:
    with pytest.raises(BadSettings, match=r"file: cannot write .*: No such file"):
        group("a").run(FileSink("out", {"file": str(tmp_path / "no" / "out")}))


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_rotated_or_deleted_file_is_created_again(tmp_path: Path, is_deleted: bool) -> None:
    path = tmp_path / "out"
    old = tmp_path / "out.1"
    sink = FileSink("out", {"file": str(path)})
    sink.start()
    sink.put([SinkRecord("lines", 0, 0, None, "a")])
    path.rename(old)
    assert old.read_text() == "a\n"
    if is_deleted:
        old.unlink()
    else:
        path.touch()  # as logrotate does
    sink.put([SinkRecord("lines", 0, 1, None, "b")])
    sink.stop()
    assert path.read_text() == "b\n"
