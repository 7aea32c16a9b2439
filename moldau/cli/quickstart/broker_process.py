"""Runs the quickstart's broker as a `moldau serve` subprocess that logs to a file in the data directory.

The subprocess does not receive the terminal's Ctrl-C: it is stopped after the quickstart has saved its state. On Linux
it gets SIGTERM when the parent dies, so that no orphan keeps the directory locked.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from tempfile import TemporaryFile

from moldau.cli.common.errors import CliError
from moldau.cli.common.notify_socket import VARIABLE, NotifyListener
from moldau.cli.common.output import message
from moldau.cli.quickstart.lock_owner import listening_holder

HOST = "127.0.0.1"
PORT = 9092

LOG_NAME = "broker.log"
_LOG_BYTES = 8 << 20
_READY_S = 30.0
_STOP_S = 20.0
# How long a broker that is shutting down may keep its directory locked, and keep listening.
_LOCKED_S = 15.0
_STOPS_LISTENING_S = 2.0
_LOCKED = frozenset({errno.EAGAIN, errno.EACCES})
_PR_SET_PDEATHSIG = 1


def make_data_dir(data_dir: Path) -> None:
    """Create the directory if needed. Raises CliError if it is not writable."""
    try:
        data_dir.mkdir(parents=True, exist_ok=True)
        with TemporaryFile(dir=data_dir):
            pass
    except OSError as error:
        raise CliError(
            f"cannot write to {data_dir}: {error.strerror}", hint="--data-dir DIR selects another directory"
        ) from error


class QuickstartBroker:
    """A running `moldau serve`. `moved` is true if the default port was in use."""

    def __init__(self, data_dir: Path, address: str, *, moved: bool, process: subprocess.Popen[bytes]) -> None:
        self.address = address
        self.moved = moved
        self.log_path = data_dir / LOG_NAME
        self._process = process

    @classmethod
    def start(cls, data_dir: Path) -> QuickstartBroker:
        """Start a broker and wait until it is ready. Raises CliError with the end of its log if that fails."""
        log_path = data_dir / LOG_NAME
        make_data_dir(data_dir)
        _rotate_log(log_path)
        began_s = time.monotonic()
        announced = False
        while True:
            port = free_port(PORT)
            log_start = log_path.stat().st_size if log_path.exists() else 0
            with NotifyListener() as manager:
                process = _spawn(data_dir, port, log_path, manager.address)
                child = cls(data_dir, f"{HOST}:{port}", moved=port != PORT, process=process)
                failure = child._wait_ready(manager)
            if failure is None:
                return child
            waited_s = time.monotonic() - began_s
            if failure in _LOCKED:
                listeners = listening_holder(data_dir)
                if waited_s > (_STOPS_LISTENING_S if listeners else _LOCKED_S):
                    raise _in_use(data_dir, listeners)
                if not listeners and not announced:
                    message(f"{data_dir} is in use by another process. Waiting up to {_LOCKED_S:.0f} s for it to exit.")
                    announced = True
            # Another process may take the port between the probe and the bind.
            elif failure != errno.EADDRINUSE or waited_s > _LOCKED_S:
                raise CliError(
                    f"the broker did not start:\n{_tail(log_path, log_start)}", hint=f"the full log is {log_path}"
                )
            time.sleep(0.2)

    def check(self) -> None:
        """Raise CliError if the broker has exited."""
        if self._process.poll() is not None:
            tail = _tail(self.log_path, 0)
            raise CliError(f"the broker exited with {self._process.returncode}:\n{tail}", hint=f"see {self.log_path}")

    def stop(self) -> None:
        """Send SIGTERM, then SIGKILL if the broker does not exit in time."""
        self._process.terminate()
        try:
            self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def _wait_ready(self, manager: NotifyListener) -> int | None:
        """None once the broker is ready; otherwise the errno that it reported, or 0."""
        failure = 0
        deadline = time.monotonic() + _READY_S
        while True:
            ended = self._process.poll() is not None  # before reading, so that its last notification is not missed
            notified = manager.receive(0.0 if ended else 0.05)
            if "READY" in notified:
                return None
            failure = int(notified.get("ERRNO", failure))
            if ended and not notified:
                return failure
            if time.monotonic() > deadline:
                self.stop()
                return failure


def _in_use(data_dir: Path, listeners: Sequence[str]) -> CliError:
    (address,) = listeners if len(listeners) == 1 else ("HOST:PORT",)
    return CliError(
        f"{data_dir} is in use by {f'the broker at {address}' if len(listeners) == 1 else 'another process'}",
        hint=f"`moldau quickstart -b {address}` uses that broker; --data-dir DIR starts a separate one",
    )


def free_port(wanted: int) -> int:
    """`wanted` if it is free, otherwise any free port."""
    for port in (wanted, 0):
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((HOST, port))
            found: int = probe.getsockname()[1]
            return found
    raise CliError("no TCP port is free")


def _spawn(data_dir: Path, port: int, log_path: Path, manager: str) -> subprocess.Popen[bytes]:
    command = [
        *(sys.executable, "-m", "moldau", "serve", "--dev"),
        *("--data-dir", str(data_dir), "--listener", f"{HOST}:{port}"),
        # The quickstart also follows the broker's log: on an idle machine it is the only one that grows.
        *("-X", "moldau.log.status.interval.ms=5000"),
    ]
    with log_path.open("ab") as log:
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={**os.environ, VARIABLE: manager},
            start_new_session=True,
            preexec_fn=_end_with_parent(),
        )


def _end_with_parent() -> Callable[[], None] | None:
    """The function that the subprocess runs before exec. libc is loaded here, before the fork."""
    if not sys.platform.startswith("linux"):
        return None
    prctl = ctypes.CDLL(None).prctl
    parent = os.getpid()

    def ask() -> None:
        prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)
        if os.getppid() != parent:
            os._exit(1)  # the parent died before prctl took effect

    return ask


def _rotate_log(log_path: Path) -> None:
    """Rotate a large log, keeping one old file."""
    if log_path.exists() and log_path.stat().st_size > _LOG_BYTES:
        log_path.replace(log_path.with_name(f"{LOG_NAME}.1"))


def _lines(path: Path, offset: int) -> list[str]:
    """Whole lines from `offset` on."""
    with path.open("rb") as log:
        log.seek(offset)
        return log.read().decode(errors="replace").split("\n")[:-1]


def _tail(path: Path, offset: int) -> str:
    return "\n".join(f"  {line}" for line in _lines(path, offset)[-10:])
