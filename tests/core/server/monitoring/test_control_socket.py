"""The socket by which this machine's commands reach a broker."""

from __future__ import annotations

import os
import select
import socket
import stat
from contextlib import suppress
from pathlib import Path

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.base.unix_sockets import socket_address
from moldau.core.log.file_names import CONTROL_FILE
from moldau.core.log.log_dirs.backup_snapshot import DirectorySnapshot
from moldau.core.offline.backup.control_client import BrokerControlClient
from moldau.core.server.monitoring.control_socket import CONNECTIONS_MAX, LINE_MAX
from tests.support.brokers.control_socket import controlled
from tests.support.waiting import wait_until


def test_a_snapshot_holds_files_until_release_or_disconnect(tmp_path: Path) -> None:
    with controlled(tmp_path / "data") as (running, _):
        removals = running.broker.directories.metadata.deleter
        mode = os.stat(tmp_path / "data" / CONTROL_FILE).st_mode
        assert (stat.S_ISSOCK(mode), stat.S_IMODE(mode)) == (True, 0o600)
        with BrokerControlClient(str(tmp_path / "data")) as asking:
            cut = asking.ask("cut", list[DirectorySnapshot])
            assert [each.path for each in cut] == [str(tmp_path / "data")]
            assert cut[0].partitions[0].name == "__cluster_metadata-0"
            assert (removals.holds, asking.ask("changed")) == (1, [])
            assert (asking.ask("release"), removals.holds) == (True, 0)
            asking.ask("cut")
        wait_until(lambda: removals.holds == 0, "the files are let go")
        assert running.errors == []
    assert not (tmp_path / "data" / CONTROL_FILE).exists()


def test_an_unknown_control_request_is_rejected(tmp_path: Path) -> None:
    with controlled(tmp_path) as (_, control), BrokerControlClient(str(tmp_path)) as asking:
        for request in ("release", "changed", "rm -rf", "\x00\xff"):
            with pytest.raises(StorageError, match="unexpected request"):
                asking.ask(request)
        assert "settings" in asking.ask("state")
        with pytest.raises((StorageError, OSError)):
            asking.ask("x" * 2 * LINE_MAX)
        assert control.hold_s > 0


def test_control_connections_are_limited(tmp_path: Path) -> None:
    with controlled(tmp_path):
        talking = [BrokerControlClient(str(tmp_path)) for _ in range(CONNECTIONS_MAX)]
        for each in talking:
            each.ask("state")
        with BrokerControlClient(str(tmp_path)) as late:
            closed = select.poll()
            closed.register(late._socket, select.POLLHUP)
            assert closed.poll(30_000)
            with pytest.raises(StorageError, match="try again later"):
                late.ask("state")
        for each in talking:
            each.close()


def test_a_hold_ends_by_itself(tmp_path: Path) -> None:
    with controlled(tmp_path) as (running, control):
        control.hold_s = 0.05
        removals = running.broker.directories.metadata.deleter
        with BrokerControlClient(str(tmp_path)) as asking:
            with suppress(StorageError, OSError):
                asking.ask("cut")
            wait_until(lambda: removals.holds == 0, "it is let go")
            with pytest.raises((StorageError, OSError)):
                asking.ask("changed")
        assert removals.holds == 0


def test_long_paths_are_reached(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 100) / ("e" * 100)
    deep.mkdir(parents=True)
    with socket.socket(socket.AF_UNIX) as listening, socket_address(f"{deep}/{CONTROL_FILE}") as address:
        listening.bind(address)
    assert (deep / CONTROL_FILE).is_socket()
