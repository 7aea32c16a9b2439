"""`moldau storage` as a command."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run

ID = "AQEBAQEBAQEBAQEBAQEBAQ"


def test_format_creates_the_directories_that_info_then_reports(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    where = ["-X", f"log.dirs={tmp_path}/a,{tmp_path}/b", "-X", "node.id=3"]
    assert run(["storage", "info", *where]) == Exit.NOT_FOUND
    capsys.readouterr()
    assert run(["storage", "format", "-t", ID, *where, "--output", "json"]) == Exit.OK
    rows = json.loads(capsys.readouterr().out)
    assert [(row["state"], row["cluster_id"], row["node_id"]) for row in rows] == [("formatted", ID, 3)] * 2
    assert run(["storage", "format", *where]) == Exit.ERROR
    assert "is formatted already" in capsys.readouterr().err
    assert run(["storage", "format", *where, "--ignore-formatted"]) == Exit.OK
    assert run(["storage", "format", *where, "-t", "AgICAgICAgICAgICAgICAg", "--ignore-formatted"]) == Exit.USAGE
    assert run(["storage", "info", *where, "--output", "name"]) == Exit.OK


def test_the_first_user_comes_with_a_new_directory_only(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    password = tmp_path / "password"
    password.write_text("pencil\n")
    asked = ["--data-dir", str(tmp_path / "data"), "--user", "admin", "--password-file", str(password)]
    assert run(["storage", "format", *asked]) == Exit.OK
    assert run(["storage", "format", *asked, "--ignore-formatted"]) == Exit.ERROR
    assert "moldau user create" in capsys.readouterr().err


def test_info_reports_a_broken_or_missing_directory(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "meta.properties").write_text("version=1\n")
    assert run(["storage", "info", "--data-dir", str(tmp_path), "--output", "json"]) == Exit.NOT_FOUND
    assert "does not hold" in json.loads(capsys.readouterr().out)[0]["state"]
    assert run(["storage", "info", "--data-dir", str(tmp_path / "none"), "--output", "json"]) == Exit.NOT_FOUND
    assert json.loads(capsys.readouterr().out)[0]["state"] == "missing"


def test_random_uuid_prints_a_new_id_each_time(capsys: pytest.CaptureFixture[str]) -> None:
    for _ in range(2):
        assert run(["storage", "random-uuid"]) == Exit.OK
    first, second = capsys.readouterr().out.split()
    assert first != second
    assert len(first) == len(second) == 22


def test_format_validates_the_options_of_kafkas_storage_tool(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    where = ["--data-dir", str(tmp_path / "a")]
    assert run(["storage", "format", *where, "--standalone", "--feature", "group.version=one"]) == Exit.USAGE
    assert "the level is not a number" in capsys.readouterr().err
    assert run(["storage", "format", *where, "--standalone", "--feature", "group.version=0"]) == Exit.OK
    joining = ["--initial-controllers", "1@h:9093:JEXY6aqzQY-32P5TStzaFg", "--no-initial-controllers"]
    assert run(["storage", "format", "--data-dir", str(tmp_path / "b"), *joining]) == Exit.USAGE
    assert "exclude each other" in capsys.readouterr().err
