"""The default place of the data, and how the option names it."""

from __future__ import annotations

import os
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from moldau.cli.broker.serve import load_settings
from moldau.cli.common.data_dir import data_dir_option, default_data_dir
from moldau.cli.common.platform_file import PartKind
from moldau.cli.platform.parts.messages import PartSpec
from moldau.cli.platform.parts.part_commands import prepare
from moldau.core.base.errors import ConfigError


def test_default_follows_xdg(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    assert default_data_dir() == str(tmp_path / "moldau")
    monkeypatch.delenv("XDG_DATA_HOME")
    monkeypatch.setenv("HOME", "/home/somebody")
    assert default_data_dir() == "/home/somebody/.local/share/moldau"
    monkeypatch.setattr(os.path, "expanduser", lambda path: path)  # what it does for a user without a home
    assert default_data_dir() == "/var/lib/moldau"


def test_the_option_shows_its_default_and_reads_the_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/somebody")
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)

    @click.command()
    @data_dir_option
    def probe(data_dir: str | None) -> None:
        click.echo(f"{data_dir}")

    runner = CliRunner()
    assert "~/.local/share/moldau" in runner.invoke(probe, ["--help"]).output
    assert runner.invoke(probe, []).output == "None\n"
    assert runner.invoke(probe, [], env={"MOLDAU_DATA_DIR": "/d"}).output == "/d\n"


def log_dirs(data_dir: str | None, *overrides: tuple[str, str]) -> str:
    return load_settings(data_dir=data_dir, listeners=(), files=(), overrides=overrides, dev=False).values["log.dirs"]


@pytest.mark.parametrize("data_dir", ["x,y", "/srv/one, two/data", "/srv/data,", None])
def test_a_directory_that_a_comma_would_split_is_rejected(
    data_dir: str | None, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "one,two"))
    with pytest.raises(ConfigError, match="has a comma"):
        log_dirs(data_dir)
    assert log_dirs(data_dir, ("log.dirs", "a,b")) == "a,b"


def test_absolute_paths_and_directories_with_data_remain_a_list(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    assert log_dirs("/a,/b") == "/a,/b"
    (tmp_path / "x").mkdir()
    (tmp_path / "x" / "meta.properties").touch()
    assert log_dirs("x,y") == "x,y"
    (tmp_path / "empty").mkdir()
    assert log_dirs("empty,/b") == "empty,/b"


def test_up_rejects_a_data_directory_with_a_comma(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    result, _ = prepare(PartSpec(PartKind.BROKER, "broker", {"data": "x,y"}, "PLAINTEXT://127.0.0.1:9092"))
    assert "broker.data: the data directory x,y has a comma" in result.problems[0]
