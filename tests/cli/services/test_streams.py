"""`moldau streams`: programs are found by PACKAGE:NAME and described; what is none is said."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.services import streams
from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.runtime import process
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.topic_admin import make_topic

PROGRAM = """
from moldau.streams import App, count

app = App("words")
app.stream("lines", value=str).group_by("value").aggregate("counts", n=count())
number = 7
"""


@pytest.fixture(autouse=True)
def _program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "words_program.py").write_text(PROGRAM)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))


def test_a_reset_deletes_snapshots_too(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with InProcessBroker(tmp_path / "broker") as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "lines", 1)
        state = tmp_path / "state" / "words"
        state.mkdir(parents=True)
        (state / "words-counts-changelog-0.snapshot").write_bytes(b"")
        asked = ["-b", address, "-X", f"state.dir={state.parent}"]
        assert run(["streams", "reset", "words_program:app", "--yes", *asked]) == Exit.OK
    assert f"deleted the snapshots in {state}" in capsys.readouterr().err
    assert not state.exists()


def test_describe_prints_the_steps_of_a_program(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["streams", "describe", "words_program:app"]) == Exit.OK
    assert "aggregate counts: n=count() by value" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("words_program", "is not MODULE:NAME"),
        ("no_such_program:app", "there is no module no_such_program"),
        ("words_program:apq", "words_program has no apq"),
        ("words_program:number", "is of type int, not App"),
    ],
)
def test_a_name_that_is_not_a_program_is_rejected_with_a_reason(
    name: str, said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["streams", "describe", name]) != Exit.OK
    assert said in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "server", "age"),
    [
        ([], "10.0.0.1:9092", "5000"),
        (["-b", "localhost:9092", "-X", "metadata.max.age.ms=7000"], "localhost:9092", "7000"),
    ],
)
def test_the_command_line_wins_over_the_program(
    words: list[str], server: str, age: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = App("words", bootstrap_servers="10.0.0.1:9092", settings={"metadata.max.age.ms": "5000"})
    app.stream("lines", value=str)
    seen: list[Connection] = []
    monkeypatch.setattr(streams, "load", lambda program: app)
    monkeypatch.setattr(process, "run", lambda plan, attach, connection, http, **_: seen.append(connection))
    assert run(["streams", "run", "words_program:app", *words]) == Exit.OK
    assert (seen[0].settings["bootstrap.servers"], seen[0].settings["metadata.max.age.ms"]) == (server, age)


def test_a_used_http_port_is_named_with_its_option(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with InProcessBroker(tmp_path / "broker") as broker, socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        flags = ["-b", f"127.0.0.1:{broker.port}", "-X", f"state.dir={tmp_path}", "--http", address]
        assert run(["streams", "run", "words_program:app", *flags]) == Exit.ERROR
    assert f"error: cannot listen on {address}: Address already in use; --http" in capsys.readouterr().err
