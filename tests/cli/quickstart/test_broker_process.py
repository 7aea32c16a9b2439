"""The broker as a child: which port, what is said when it does not start, when it ends. A script plays the broker."""

from __future__ import annotations

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from moldau.cli.common.errors import CliError
from moldau.cli.quickstart import broker_process
from moldau.cli.quickstart.broker_process import LOG_NAME, QuickstartBroker, free_port


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> object:
    """Makes `QuickstartBroker.start` run these Python programs, one after another, instead of brokers."""

    def choose(*programs: str) -> None:
        left = list(programs)

        def spawn(_data_dir: Path, _port: int, log_path: Path, manager: str) -> subprocess.Popen[bytes]:
            program = TELL + (left.pop(0) if len(left) > 1 else left[0])
            with log_path.open("ab") as log:
                return subprocess.Popen([sys.executable, "-c", program, manager], stdout=log, stderr=log)

        monkeypatch.setattr(broker_process, "_spawn", spawn)

    return choose


TELL = """
import sys, time
from moldau.core.server.process.systemd_notify import SystemdNotifier as Notifier
tell = Notifier(sys.argv[1]).send
"""
READY = "tell('READY=1', 'STATUS=serving'); time.sleep(60)"
LOCKED = "tell('ERRNO=11', 'STATUS=in use'); sys.exit('error: locked')"


def test_it_waits_until_the_broker_serves_and_stops_it(play, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    play(READY)
    broker = QuickstartBroker.start(tmp_path / "new")
    assert (broker.log_path, broker.address.startswith("127.0.0.1:")) == (tmp_path / "new" / LOG_NAME, True)
    broker.check()
    broker.stop()
    with pytest.raises(CliError, match="the broker exited with -15"):
        broker.check()


def test_a_broker_that_does_not_start_is_quoted(play, tmp_path: Path) -> None:  # type: ignore[no-untyped-def]
    (tmp_path / LOG_NAME).write_text("moldau is ready: of an earlier run\n")
    play("sys.exit('error: topic in use by another process already')")  # words decide nothing
    with pytest.raises(CliError, match="did not start:\n  error: topic in use by another process already") as error:
        QuickstartBroker.start(tmp_path)
    assert str(tmp_path / LOG_NAME) in (error.value.hint or "")


def test_a_folder_that_cannot_be_made_is_named_with_the_way_out(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(CliError, match=r"cannot write to .*/file/data: Not a directory") as error:
        QuickstartBroker.start(tmp_path / "file" / "data")
    assert "--data-dir" in (error.value.hint or "")


def test_a_directory_whose_broker_is_stopping_is_tried_again(  # type: ignore[no-untyped-def]
    play, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    play(LOCKED, LOCKED, READY)
    QuickstartBroker.start(tmp_path).stop()
    assert capsys.readouterr().err == f"{tmp_path} is in use by another process. Waiting up to 15 s for it to exit.\n"


def test_a_port_that_was_taken_meanwhile_is_chosen_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as other:
        other.bind((broker_process.HOST, 0))
        other.listen()
        ports = [other.getsockname()[1], free_port(0)]
        monkeypatch.setattr(broker_process, "free_port", lambda _wanted: ports.pop(0))
        broker = QuickstartBroker.start(tmp_path)
    broker.stop()
    assert not ports


@pytest.mark.parametrize(
    ("listeners", "found"),
    [
        (["127.0.0.1:9092"], "in use by the broker at 127.0.0.1:9092"),
        (["127.0.0.1:9092", "127.0.0.1:9644"], "in use by another process"),
        ([], "in use by another process"),
    ],
)
def test_a_directory_that_stays_in_use_is_an_error(  # type: ignore[no-untyped-def]
    play, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listeners: list[str], found: str
) -> None:
    monkeypatch.setattr(broker_process, "_LOCKED_S", 0.0)
    monkeypatch.setattr(broker_process, "_STOPS_LISTENING_S", 0.0)
    monkeypatch.setattr(broker_process, "listening_holder", lambda _data_dir: listeners)
    play(LOCKED)
    with pytest.raises(CliError, match=found) as error:
        QuickstartBroker.start(tmp_path)
    at = listeners[0] if len(listeners) == 1 else "HOST:PORT"
    assert f"`moldau quickstart -b {at}`" in (error.value.hint or "")


def test_a_broker_that_has_the_directory_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_process, "_STOPS_LISTENING_S", 0.0)
    broker = QuickstartBroker.start(tmp_path)
    try:
        with pytest.raises(CliError, match=f"in use by the broker at {broker.address}"):
            QuickstartBroker.start(tmp_path)
    finally:
        broker.stop()


def test_a_long_log_is_turned_over(play, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:  # type: ignore[no-untyped-def]
    monkeypatch.setattr(broker_process, "_LOG_BYTES", 10)
    (tmp_path / LOG_NAME).write_text("long enough to be turned over\n")
    play(READY)
    QuickstartBroker.start(tmp_path).stop()
    assert "turned over" in (tmp_path / f"{LOG_NAME}.1").read_text()
    assert "turned over" not in (tmp_path / LOG_NAME).read_text()


def test_another_port_where_the_usual_is_taken() -> None:
    with socket.socket() as taken:
        taken.bind((broker_process.HOST, 0))
        taken.listen()
        port = taken.getsockname()[1]
        assert free_port(port) not in (0, port)
    assert free_port(port) == port


PARENT = """
import os, subprocess, sys
from moldau.cli.quickstart.broker_process import _end_with_parent
descriptor = int(sys.argv[1])
child = [sys.executable, "-c", "import time; print(flush=True); time.sleep(60)"]
left = subprocess.Popen(child, preexec_fn=_end_with_parent(), stdout=subprocess.PIPE, pass_fds=[descriptor])
left.stdout.readline()
os.kill(os.getpid(), 9)
"""


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="only Linux tells a child that its parent died")
def test_the_child_ends_with_its_parent() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        command = [sys.executable, "-c", PARENT, str(theirs.fileno())]
        done = subprocess.run(command, pass_fds=[theirs.fileno()], timeout=30)
        assert done.returncode == -9
        theirs.close()
        ours.settimeout(30)
        # The other end lives on in the child only: it closes when that is gone.
        assert ours.recv(1) == b""
