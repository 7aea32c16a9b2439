"""`connect preview` and `connect verify` take their connectors from a platform file."""

import json
import os
import sys
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run

SOURCE = """
[connectors.lines]
"connector.class" = "FileStreamSource"
file = "app.log"
topic = "lines"
"""
PLATFORM = f"""
[broker]
[registry]
[connect]
listener = 0
"value.converter" = "AvroConverter"
{SOURCE}
[connectors.copy]
"connector.class" = "FileStreamSink"
file = "copy.log"
topics = "lines"
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "platform.toml").write_text(PLATFORM)
    (folder / "app.log").write_text("hello\n")
    monkeypatch.chdir(folder)
    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.delenv("MOLDAU_REGISTRY", raising=False)


def previewed(capsys, *files):
    assert run(["connect", "preview", *files, "--connector", "lines", "-n", "1", "-o", "json"]) == Exit.OK
    printed = capsys.readouterr()
    assert not printed.err
    return [row["input"]["value"] for row in json.loads(printed.out)]


def test_a_source_of_a_stopped_platform_needs_no_registry(capsys):
    assert previewed(capsys) == ["hello"]
    assert "MOLDAU_REGISTRY" not in os.environ
    assert sorted(os.listdir()) == ["app.log", "platform.toml"]


def test_paths_are_relative_to_the_platform_file(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    assert previewed(capsys, "project/platform.toml") == ["hello"]
    assert Path.cwd() == tmp_path


def test_a_worker_file_with_connect_protocol_is_not_a_platform_file(capsys):
    Path("worker.toml").write_text(f'connect.protocol = "eager"\n{SOURCE}')
    assert previewed(capsys, "worker.toml") == ["hello"]


@pytest.mark.parametrize("command", ["preview", "verify"])
def test_an_unknown_connector_is_rejected_with_the_known_names(capsys, command):
    assert run(["connect", command, "--connector", "line"]) == Exit.USAGE
    assert "lines, copy" in capsys.readouterr().err


def test_verify_says_how_to_select_two_of_several_connectors(capsys):
    Path("platform.toml").write_text(PLATFORM + SOURCE.replace("lines", "more"))
    assert run(["connect", "verify"]) == Exit.USAGE
    assert "--connector" in capsys.readouterr().err


def test_a_folder_without_a_platform_needs_files(capsys):
    os.remove("platform.toml")
    assert run(["connect", "verify"]) == Exit.USAGE
    assert "has no platform.toml" in capsys.readouterr().err
