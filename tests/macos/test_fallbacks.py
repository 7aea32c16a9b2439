"""The replacements for Linux's calls, one by one."""

from __future__ import annotations

import errno
import fcntl
import os
import re
import resource
import socket
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

import moldau
from moldau.cli.platform import ports
from moldau.cli.quickstart.lock_owner import listening_holder
from moldau.core.base import file_descriptors, macos, syncs
from moldau.core.base.files import OsFiles
from tests.support.requirements import need


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Stands in for `fcntl` and `fsync` on a system with F_FULLFSYNC."""
    calls = Mock()
    monkeypatch.setattr(syncs, "fcntl", calls)
    monkeypatch.setattr(syncs, "os", calls)
    return calls


def test_a_sync_flushes_the_cache_of_the_drive(calls: Mock) -> None:
    syncs.sync_file(7)
    calls.fcntl.assert_called_once_with(7, calls.F_FULLFSYNC)
    calls.fsync.assert_not_called()


def test_a_file_system_without_full_syncs_gets_a_plain_one(calls: Mock) -> None:
    calls.fcntl.side_effect = OSError(errno.ENOTSUP, "not supported")
    syncs.sync_file(7)
    calls.fsync.assert_called_once_with(7)


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_a_failed_full_sync_is_not_hidden_by_a_plain_one(calls: Mock, code: int) -> None:
    calls.fcntl.side_effect = OSError(code, "lost")
    with pytest.raises(OSError, match="lost"):
        syncs.sync_file(7)


def test_no_module_syncs_by_itself() -> None:
    sources = Path(moldau.__file__).parent.rglob("*.py")
    assert [path.name for path in sources if re.search(rb"os\.f(data)?sync\(", path.read_bytes())] == ["syncs.py"]


def test_without_syncfs_each_file_and_directory_is_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "orders-0").mkdir()
    (tmp_path / "orders-0" / "0.log").touch()
    synced = set()
    monkeypatch.setattr(syncs, "sync_file", lambda handle: synced.add(os.fstat(handle).st_ino))
    syncs.sync_each_file(str(tmp_path))
    assert synced >= {path.stat().st_ino for path in (tmp_path, *tmp_path.rglob("*"))}


@pytest.mark.parametrize(("reported", "expected"), [(10240, 10240), (None, 8192)])
def test_the_open_file_limit_stays_within_that_of_the_kernel(
    monkeypatch: pytest.MonkeyPatch, reported: int | None, expected: int
) -> None:
    limits = [256, resource.RLIM_INFINITY]

    def set_limits(_kind: int, wanted: tuple[int, int]) -> None:
        if wanted[0] > 10240:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _kind: limits)
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    monkeypatch.setattr(macos, "open_files_max", lambda: reported)
    file_descriptors.raise_low_open_files_limit()
    assert limits == [expected, resource.RLIM_INFINITY]


def test_ports_are_reserved_without_abstract_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "has_abstract_addresses", lambda: False)
    with closing(ports.PortReservations()) as ours, closing(ports.PortReservations()) as others:
        first = ours.reserve("brokers", ports.LOOPBACK, 0, following=1)
        with pytest.raises(ports.PortUnavailable, match="in use"):
            others.reserve("console", ports.LOOPBACK, first + 1)


@pytest.mark.external
def test_the_holder_of_a_lock_is_found_without_proc(tmp_path: Path) -> None:
    need("lsof")
    assert listening_holder(tmp_path, tmp_path / "no-proc") == []
    with (tmp_path / ".lock").open("w"), socket.create_server(("127.0.0.1", 0)) as listener:
        assert f"127.0.0.1:{listener.getsockname()[1]}" in listening_holder(tmp_path, tmp_path / "no-proc")


@pytest.mark.external
@pytest.mark.skipif(sys.platform != "darwin", reason="needs the kernel of macOS")
class TestOnARealMac:
    def test_the_kernel_reports_on_the_process(self) -> None:
        virtual, resident = macos.process_memory()
        assert virtual > resident > 1 << 20
        assert macos.process_disk_bytes() is not None
        assert macos.open_files_max() >= 1024
        assert re.fullmatch(r"[0-9A-F-]{36}", OsFiles().boot_id())

    def test_a_lock_excludes_the_record_lock_of_a_jvm(self, tmp_path: Path) -> None:
        path = str(tmp_path / ".lock")
        with open(OsFiles().lock(path)), open(path, "w") as other, pytest.raises(BlockingIOError):
            fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
