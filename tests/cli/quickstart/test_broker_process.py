"""The quickstart's broker: its port, its log, the errors of its start, and its end. A script often plays it."""

from __future__ import annotations

import errno
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from moldau.cli.common.errors import CliError
from moldau.cli.platform.parts import part_process
from moldau.cli.quickstart import broker_process
from moldau.cli.quickstart.broker_process import LOG_NAME, QuickstartBroker
from tests.support.waiting import readable

Play = Callable[..., None]

# Passes the check and waits for the start, as `part_main` does.
PART = """
import os, socket, sys, time
control = socket.socket(fileno=int(sys.argv[2])).makefile("rwb", 0)
control.readline(), control.write(b"{}\\n"), control.readline()
manager = os.environ["NOTIFY_SOCKET"].replace("@", "\\0")
tell = lambda text: socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(text.encode(), manager)
"""
READY = "print('serving'); tell('READY=1'); time.sleep(60)"
LOCKED = f"tell('ERRNO={errno.EAGAIN}'); sys.exit('error: locked')"
PORT_TAKEN = f"tell('ERRNO={errno.EADDRINUSE}'); sys.exit('error: cannot listen')"


@pytest.fixture(autouse=True)
def any_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_process, "PORT", 0)


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Play:
    """Run these Python programs, one after another, instead of brokers."""

    def choose(*programs: str) -> None:
        left = list(programs)

        def spawn(*arguments: object, **options: object) -> part_process.PartProcess:
            monkeypatch.setattr(part_process, "_COMMAND", (sys.executable, "-S", "-c", PART + left.pop(0)))
            return part_process.PartProcess(*arguments, **options)  # type: ignore[arg-type]

        monkeypatch.setattr(broker_process, "PartProcess", spawn)
        monkeypatch.setattr(broker_process, "_RETRY_S", 0.0)

    return choose


def test_it_waits_until_the_broker_is_ready_logs_its_output_and_stops_it(play: Play, tmp_path: Path) -> None:
    play(READY)
    with closing(QuickstartBroker(tmp_path)) as broker:
        assert broker.address == f"127.0.0.1:{broker.port}"
        broker.check()
    with pytest.raises(CliError, match="the broker exited with -15:\n  serving"):
        broker.check()
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [(LOG_NAME, "serving\n")]


def test_a_broker_that_does_not_start_is_quoted(play: Play, tmp_path: Path) -> None:
    (tmp_path / LOG_NAME).write_text("moldau is ready: of an earlier run\n")
    play("sys.exit('error: topic in use by another process already')")  # words decide nothing
    with pytest.raises(CliError, match="did not start:\n  error: topic in use by another process already") as error:
        QuickstartBroker(tmp_path)
    assert str(tmp_path / LOG_NAME) in (error.value.hint or "")


def test_a_directory_whose_broker_is_stopping_is_tried_again(
    play: Play, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    play(LOCKED, LOCKED, READY)
    QuickstartBroker(tmp_path).close()
    assert capsys.readouterr().err == f"{tmp_path} is in use by another process. Waiting up to 15 s for it to exit.\n"


def test_a_port_that_was_taken_meanwhile_is_chosen_anew(play: Play, tmp_path: Path) -> None:
    play(PORT_TAKEN, READY)
    with closing(QuickstartBroker(tmp_path)) as broker:
        broker.check()


def test_another_port_is_chosen_if_the_default_is_taken(
    play: Play, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    play(READY)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setattr(broker_process, "PORT", taken.getsockname()[1])
        with closing(QuickstartBroker(tmp_path)) as broker:
            assert broker.port not in (0, broker_process.PORT)


@pytest.mark.parametrize(
    ("listeners", "expected"),
    [
        (["127.0.0.1:9092"], "in use by the broker at 127.0.0.1:9092"),
        (["127.0.0.1:9092", "127.0.0.1:9644"], "in use by another process"),
        ([], "in use by another process"),
    ],
)
def test_a_directory_that_stays_in_use_is_an_error(
    play: Play, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listeners: list[str], expected: str
) -> None:
    monkeypatch.setattr(broker_process, "_LOCKED_S", 0.0)
    monkeypatch.setattr(broker_process, "_STOPS_LISTENING_S", 0.0)
    monkeypatch.setattr(broker_process, "listening_holder", lambda _data_dir: listeners)
    play(LOCKED)
    with pytest.raises(CliError, match=expected) as error:
        QuickstartBroker(tmp_path)
    address = listeners[0] if len(listeners) == 1 else "HOST:PORT"
    assert f"`moldau quickstart -b {address}`" in (error.value.hint or "")


def test_a_long_log_is_rotated(play: Play, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_process, "_CONFIG", replace(broker_process._CONFIG, log_file_bytes=10))
    (tmp_path / LOG_NAME).write_text("long enough\n")
    play(READY)
    QuickstartBroker(tmp_path).close()
    assert (tmp_path / f"{LOG_NAME}.1").read_text().startswith("long enough\n")


def test_ctrl_c_during_the_start_stops_the_broker(play: Play, tmp_path: Path) -> None:
    stop = "import signal; signal.signal(signal.SIGTERM, lambda *_: sys.exit('stopped'))"
    play(f"{stop}; os.kill(os.getppid(), signal.SIGINT); time.sleep(60)")
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    try:
        with pytest.raises(KeyboardInterrupt):
            QuickstartBroker(tmp_path)
    finally:
        signal.signal(signal.SIGINT, before)
    assert (tmp_path / LOG_NAME).read_text() == "stopped\n"


OWNER = """
import pathlib, sys
from moldau.cli.quickstart import broker_process
broker_process.PORT = 0
broker = broker_process.QuickstartBroker(pathlib.Path(sys.argv[1]))
print(broker.port, flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the holder of a lock is found in /proc")
def test_a_running_broker_is_named_to_a_second_run_and_ends_with_its_killed_quickstart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(broker_process, "_STOPS_LISTENING_S", 0.0)
    data_dir = tmp_path / os.fsdecode(b"caf\xe9 ${env:HOME}")  # neither UTF-8 nor a reference
    data_dir.mkdir()
    command = [sys.executable, "-c", OWNER, str(data_dir)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        port = int(owner.stdout.readline())
        with pytest.raises(CliError, match=f"in use by the broker at 127.0.0.1:{port}"):
            QuickstartBroker(data_dir)
        with socket.create_connection(("127.0.0.1", port)) as client:
            owner.kill()
            assert readable([client], 30)  # the broker has closed it
