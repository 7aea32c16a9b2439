"""Starts brokers as forks of a process that has already imported the broker's modules.

Imports are most of the cost of `moldau serve`. A fork is a process of its own, which runs the same command line and can
be killed and frozen. All forks share what their modules computed at import, and `ps` shows the server's command line.
"""

from __future__ import annotations

import gc
import json
import os
import pkgutil
import runpy
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]
ENVIRONMENT = dict(os.environ)  # without the changes of the test that needs the first fork
HANDLERS = "moldau.core.server.handlers"
PRELOADED = ("uvloop", "moldau.cli.main", "moldau.cli.broker.serve", "moldau.core.server.process.runner")

# The interpreter and the dynamic linker read the variables with these prefixes only when a process starts.
STARTUP_PREFIXES = ("PYTHON", "LD_")


def can_fork(command: Sequence[str], environment: Mapping[str, str]) -> bool:
    """Return whether a fork would behave like a new process with this command line and environment."""
    names = (name for name in {*environment, *ENVIRONMENT} if name.startswith(STARTUP_PREFIXES))
    starts_alike = all(environment.get(name) == ENVIRONMENT.get(name) for name in names)
    return starts_alike and list(command[:2]) == [sys.executable, "-m"]


class ForkServer:
    """The client of a server process, which starts with the first fork. `close` kills the forks that are left."""

    def __init__(self) -> None:
        self.cpu_seconds = 0.0  # of the forks that have ended
        self._server: subprocess.Popen[str] | None = None
        self._lock = threading.Lock()

    def start(self, command: Sequence[str], directory: Path, environment: Mapping[str, str], log: Path) -> Fork:
        """Run `python -m MODULE ...` in a fork. Its output is appended to `log`."""
        assert can_fork(command, environment), command
        log.touch()  # the caller may read it before the fork has opened it
        start = {"argv": command[2:], "directory": str(directory), "environment": environment, "log": str(log)}
        return Fork(self, self.ask({"start": start}))

    def ask(self, request: dict[str, object]) -> Any:
        with self._lock:
            if self._server is None:
                command = [sys.executable, "-m", __name__]
                pipe = subprocess.PIPE
                self._server = subprocess.Popen(command, stdin=pipe, stdout=pipe, cwd=ROOT, env=ENVIRONMENT, text=True)
            print(json.dumps(request), file=self._server.stdin, flush=True)
            return json.loads(self._server.stdout.readline())

    def close(self) -> None:
        if self._server is not None:
            self._server.communicate()


class Fork:
    """A process with the part of the interface of `subprocess.Popen` that `BrokerProcess` uses."""

    def __init__(self, server: ForkServer, pid: int) -> None:
        self.pid = pid
        self._server = server
        self._status: int | None = None

    def poll(self) -> int | None:
        if self._status is None:
            self._status, cpu_seconds = self._server.ask({"poll": self.pid})
            self._server.cpu_seconds += cpu_seconds
        return self._status

    def wait(self, timeout: float | None = None) -> int:
        begun = time.monotonic()
        while (status := self.poll()) is None:
            if timeout is not None and time.monotonic() - begun > timeout:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
            time.sleep(0.02)
        return status

    def kill(self) -> None:
        if self.poll() is None:
            os.kill(self.pid, signal.SIGKILL)


def _preload() -> None:
    gc.disable()
    handlers = pkgutil.walk_packages(import_module(HANDLERS).__path__, f"{HANDLERS}.")
    for name in (*PRELOADED, *(module.name for module in handlers)):
        import_module(name)
    import_module("moldau.core.config.node_config").options()  # builds the cached tables of settings
    gc.freeze()  # otherwise, each fork's first collection would copy all pages
    gc.enable()


def _serve() -> dict[str, Any] | None:
    """Respond to requests until the client closes its pipe. In a fork, return what the fork is to run."""
    alive: set[int] = set()
    for request in map(json.loads, sys.stdin):
        if "start" in request:
            if not (response := os.fork()):
                return request["start"]
            alive.add(response)
        else:
            pid, status, usage = os.wait4(request["poll"], os.WNOHANG)
            alive.discard(pid)
            response = (os.waitstatus_to_exitcode(status), usage.ru_utime + usage.ru_stime) if pid else (None, 0)
        print(json.dumps(response), flush=True)
    for pid in alive:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    return None


def _run(argv: list[str], directory: str, environment: dict[str, str], log: str) -> None:
    with open(os.devnull) as nothing, open(log, "ab") as output:
        for descriptor, file in enumerate((nothing, output, output)):
            os.dup2(file.fileno(), descriptor)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = argv
    runpy.run_module(argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _preload()
    if forked := _serve():
        _run(**forked)
