"""A service manager that listens, one that does not, and none."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.server.process.systemd_notify import ALIVE, READY, SystemdNotifier, failed_start


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(20)
        yield listener


def test_states_are_sent_to_the_notify_socket_which_children_do_not_inherit(manager: socket.socket) -> None:
    environment = {"NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "4000000", "HOME": "/"}
    notifier = SystemdNotifier.from_environment(environment, 17)
    assert environment == {"HOME": "/"}, "no child speaks in our name"
    assert notifier.interval_s == 2.0
    notifier.send(READY, "STATUS=serving")
    assert manager.recv(100) == b"READY=1\nSTATUS=serving"
    notifier.close()
    notifier.send(READY)


def test_an_abstract_notify_socket_is_supported() -> None:
    name = f"moldau-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"\0{name}")
        notifier = SystemdNotifier(f"@{name}")
        notifier.send(READY)
        assert listener.recv(100) == b"READY=1"
        notifier.close()


def test_the_watchdog_is_notified_while_the_loop_runs(manager: socket.socket) -> None:
    async def main() -> list[bytes]:
        notifier = SystemdNotifier(manager.getsockname(), 0.001)
        notifier.keep_alive(asyncio.get_running_loop())
        heard = [await asyncio.to_thread(manager.recv, 100) for _ in range(3)]
        notifier.close()
        return heard

    assert asyncio.run(main()) == [ALIVE.encode()] * 3


@pytest.mark.parametrize(
    "environment",
    [
        {},
        {"NOTIFY_SOCKET": "vsock:2:1234"},
        {"WATCHDOG_USEC": "soon"},
        {"WATCHDOG_USEC": "1000000", "WATCHDOG_PID": "18"},
    ],
)
def test_an_unusable_environment_disables_the_watchdog(environment: dict[str, str]) -> None:
    notifier = SystemdNotifier.from_environment(environment, 17)
    assert notifier.interval_s is None
    notifier.send(READY)
    notifier.close()


def test_a_failed_start_reports_its_errno_and_status() -> None:
    locked = StorageError("in use\nby another")
    locked.__cause__ = BlockingIOError(errno.EAGAIN, "locked")
    assert failed_start(locked) == (f"ERRNO={errno.EAGAIN}", "STATUS=in use by another")
    assert failed_start(StorageError("x")) == ("ERRNO=0", "STATUS=x")


def test_a_missing_service_manager_is_logged_and_not_fatal(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "moldau.server")
    notifier = SystemdNotifier(str(tmp_path / "nobody"))
    notifier.send(READY)
    assert "cannot connect to the service manager" in caplog.text
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "somebody"))
        notifier = SystemdNotifier(str(tmp_path / "somebody"))
    notifier.send(READY)
    assert "cannot send READY=1" in caplog.text
    notifier.close()
