"""`moldau profile` as a command, and what commands make of the current profile."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click
import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.common.options import connection_options
from moldau.cli.main import cli, run
from moldau.client.config import Connection


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    for name in ("MOLDAU_BOOTSTRAP", "MOLDAU_PROFILE", "MOLDAU_COMMAND_CONFIG"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


def test_a_profile_is_created_used_and_deleted(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["profile", "create", "dev", "-b", "a:1"]) == Exit.OK
    assert run(["profile", "create", "prod", "-b", "b:1", "-X", "sasl.password=secret", "-X", "x=y"]) == Exit.OK
    assert run(["profile", "create", "dev", "-b", "c:1"]) == Exit.ERROR
    assert run(["profile", "create", "dev", "-b", "c:1", "--replace"]) == Exit.OK
    assert run(["profile", "create", "wrong", "-b", "a b:x"]) == Exit.USAGE
    capsys.readouterr()
    assert run(["profile", "prompt"]) == Exit.OK
    assert capsys.readouterr().out == "", "which cluster commands talk to is another decision"
    assert run(["profile", "use", "prod"]) == Exit.OK
    assert run(["profile", "use", "nope"]) == Exit.USAGE
    capsys.readouterr()
    assert run(["profile", "list", "--output", "json"]) == Exit.OK
    assert json.loads(capsys.readouterr().out) == [
        {"name": "dev", "bootstrap": "c:1", "current": False},
        {"name": "prod", "bootstrap": "b:1", "current": True},
    ]
    assert run(["profile", "show"]) == Exit.OK
    shown = capsys.readouterr().out
    assert "x=y" in shown
    assert "secret" not in shown
    assert run(["profile", "prompt"]) == Exit.OK
    assert capsys.readouterr().out == "prod\n"
    assert run(["profile", "delete", "prod", "--yes"]) == Exit.OK
    assert run(["profile", "prompt"]) == Exit.OK
    assert capsys.readouterr().out == ""
    assert run(["profile", "show"]) == Exit.NOT_FOUND


def test_a_name_that_is_no_text_spoils_no_file(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["profile", "create", "\udcff", "-b", "x:1"]) == Exit.USAGE
    assert "not UTF-8 text" in capsys.readouterr().err
    assert run(["profile", "list"]) == Exit.OK


@pytest.fixture
def connected(monkeypatch: pytest.MonkeyPatch) -> list[Connection]:
    seen: list[Connection] = []

    @click.command()
    @connection_options
    def probe(connection: Connection) -> None:
        seen.append(connection)

    original = type(cli).get_command

    def get_command(self: Any, ctx: click.Context, name: str) -> click.Command | None:
        return probe if name == "probe" else original(self, ctx, name)

    monkeypatch.setattr(type(cli), "get_command", get_command)
    return seen


def test_flags_and_profiles_choose_the_cluster(connected: list[Connection], home: Path) -> None:
    (home / "client.properties").write_text("client.id=file\n")
    run(["profile", "create", "dev", "-b", "a:1", "-X", "client.id=me"])
    run(["profile", "create", "prod", "-b", "b:1", "--command-config", "client.properties"])
    run(["profile", "use", "dev"])
    given = (["--profile", "prod"], ["-b", "x:1"], ["-b", "x:1", "--profile", "dev"], ["-X", "client.id=it"])
    for arguments in ([], *given):
        assert run(["probe", *arguments]) == Exit.OK
    assert [(each.bootstrap, each.settings["client.id"]) for each in connected] == [
        ("a:1", "me"),
        ("b:1", "file"),
        ("x:1", "moldau"),
        ("x:1", "me"),
        ("a:1", "it"),
    ]
    assert run(["probe", "--command-config", "client.properties"]) == Exit.OK
    assert (connected[-1].bootstrap, connected[-1].settings["client.id"]) == ("a:1", "file")
    assert run(["probe", "--profile", "nope"]) == Exit.USAGE
