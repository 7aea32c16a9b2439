"""An init around a child: signals pass, orphans are waited for, the child's end is the end."""

from __future__ import annotations

import signal
import subprocess
import sys
import textwrap

import pytest

from moldau.core.server.process.container_init import is_pid_1

# Becomes what process 1 is, the one that inherits orphans; then runs the body below it.
PROGRAM = """
import ctypes, os, signal, subprocess, sys, time
from moldau.core.server.process.container_init import with_init
assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # PR_SET_CHILD_SUBREAPER
def run():
{body}
sys.exit(with_init(run))
"""

# A grandchild that outlives its parent, and then the whole group of them, seen from the init's side.
ORPHAN = """
init = os.getppid()
subprocess.run(["sh", "-c", "sleep 0 & "], check=True)
def children():
    return open(f"/proc/{init}/task/{init}/children").read().split()
while len(children()) != 1:
    time.sleep(0.005)
print("reaped", flush=True)
return 5
"""

WAITS = """
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
print("up", flush=True)
signal.sigwait({signal.SIGTERM})
os._exit(7)
"""


def start(body: str) -> subprocess.Popen[str]:
    program = PROGRAM.format(body=textwrap.indent(body, "    "))
    return subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True)


def test_orphans_are_waited_for_and_the_status_is_the_childs() -> None:
    process = start(ORPHAN)
    said, _ = process.communicate(timeout=60)
    assert (said, process.returncode) == ("reaped\n", 5)


def test_signals_go_to_the_child() -> None:
    process = start(WAITS)
    assert process.stdout is not None
    assert process.stdout.readline() == "up\n"
    process.send_signal(signal.SIGTERM)
    process.communicate(timeout=60)
    assert process.returncode == 7


def test_a_child_killed_by_a_signal_gives_128_plus_its_number() -> None:
    process = start("os.kill(os.getpid(), signal.SIGKILL)")
    process.communicate(timeout=60)
    assert process.returncode == 128 + signal.SIGKILL


def test_only_process_id_1_is_the_init_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.getpid", lambda: 1)
    assert is_pid_1()
    monkeypatch.setattr("os.getpid", lambda: 2)
    assert not is_pid_1()
