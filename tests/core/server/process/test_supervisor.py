"""Processes under a supervisor: ready together, started again when they die, stopped together."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.waiting import wait_until

# Each "broker" appends its pid to a file, says that it serves, and waits for SIGTERM. Notes of dead ones are printed.
SCRIPT = """
import os, signal, sys
from functools import partial
from moldau.core.server.process.supervisor import SupervisedBroker as Supervised, supervise

def run(path, code, ready):
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})  # a handler misses a signal just before `pause`
    with open(path, "a") as file:
        file.write(f"{os.getpid()}\\n")
    if code:
        return code
    ready("an older note")
    ready(f"note of {os.getpid()}")
    open(f"{path}.noted", "w").close()
    signal.sigwait({signal.SIGTERM})
    os._exit(0)

runs = [partial(run, path, int(code)) for path, code in (each.split("=") for each in sys.argv[1:])]
brokers = [Supervised(1, each, partial(print, flush=True)) for each in runs]
sys.exit(supervise(brokers, lambda: print("all serve", flush=True)))
"""


class Supervised:
    """A supervisor over a process for each file; the file's number is the status that the process ends with."""

    def __init__(self, stdin: int = subprocess.DEVNULL, /, **files: int) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", SCRIPT, *(f"{path}={code}" for path, code in files.items())],
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )

    def line(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def end(self) -> int:
        self.process.communicate(timeout=60)
        return self.process.returncode


@pytest.fixture
def started() -> Iterator[list[Supervised]]:
    running: list[Supervised] = []
    yield running
    for each in running:
        if each.process.poll() is None:
            each.process.terminate()
            each.end()


def pids(path: Path) -> list[int]:
    return [int(line) for line in path.read_text().splitlines()] if path.exists() else []


def test_a_dead_broker_is_restarted_and_all_stop_together(tmp_path: Path, started: list[Supervised]) -> None:
    first, second = tmp_path / "a", tmp_path / "b"
    supervised = Supervised(**{str(first): 0, str(second): 0})
    started.append(supervised)
    assert supervised.line() == "all serve\n"
    (victim,) = pids(second)
    wait_until((tmp_path / "b.noted").exists, "it has left its note")
    os.kill(victim, signal.SIGKILL)
    assert supervised.line() == f"note of {victim}\n"
    wait_until(lambda: len(pids(second)) == 2, "another process has taken its place")
    assert len(pids(first)) == 1
    supervised.process.send_signal(signal.SIGTERM)
    assert supervised.end() == 0
    for pid in (*pids(first), *pids(second)):
        assert not Path(f"/proc/{pid}").exists()


def test_a_suspended_broker_does_not_block_the_stop(tmp_path: Path, started: list[Supervised]) -> None:
    supervised = Supervised(**{str(tmp_path / "a"): 0, str(tmp_path / "b"): 0})
    started.append(supervised)
    assert supervised.line() == "all serve\n"
    (pid,) = pids(tmp_path / "b")
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: ") T " in Path(f"/proc/{pid}/stat").read_text(), "it is suspended")
    supervised.process.send_signal(signal.SIGTERM)
    assert supervised.end() == 0


def test_a_terminal_that_closes_ends_all(tmp_path: Path, started: list[Supervised]) -> None:
    ours, theirs = pty.openpty()
    supervised = Supervised(theirs, **{str(tmp_path / "a"): 0, str(tmp_path / "b"): 0})
    started.append(supervised)
    assert supervised.line() == "all serve\n"
    os.close(theirs)
    os.close(ours)
    supervised.process.send_signal(signal.SIGHUP)
    assert supervised.end() == 0


@pytest.mark.slow
def test_a_broker_that_cannot_start_stops_the_others(tmp_path: Path, started: list[Supervised]) -> None:
    first, second = tmp_path / "a", tmp_path / "b"
    supervised = Supervised(**{str(first): 0, str(second): 3})
    started.append(supervised)
    assert supervised.end() == 3
    assert len(pids(second)) == 1
