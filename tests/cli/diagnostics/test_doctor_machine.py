"""Bad machines, one after the other, and this one."""

from __future__ import annotations

import importlib
import os
import resource
import sys
import types
from pathlib import Path

import pytest

from moldau.cli.diagnostics import doctor_machine as machine
from moldau.cli.diagnostics.doctor_findings import CheckResult, CheckStatus

GIB = 1 << 30


def test_this_machine_has_every_check(tmp_path: Path) -> None:
    found = {each.check: each for each in machine.machine(str(tmp_path / "not" / "there"))}
    expected = ["versions", "python", "event loop", "checksums", "descriptors", "memory", "clock", "data directory"]
    assert list(found) == [*expected, "disk space", "file system", "sync method", "sync"]
    assert found["versions"].found.startswith("moldau ")
    assert "does not exist yet" in found["data directory"].found
    assert str(tmp_path) in found["sync"].found
    assert list(tmp_path.iterdir()) == [], "nothing is left behind"


@pytest.mark.parametrize(
    ("base", "arguments", "system", "status"),
    [
        ("/usr", "'--enable-shared'", "linux", CheckStatus.OK),
        ("/root/.pyenv/versions/3.11", "'--prefix=/root/.pyenv'", "linux", CheckStatus.WARN),
        ("/opt/python", "'--enable-optimizations' '--with-lto'", "linux", CheckStatus.OK),
        ("/opt/homebrew", "", "darwin", CheckStatus.OK),
    ],
)
def test_a_python_without_optimisations_is_reported(
    base: str, arguments: str, system: str, status: CheckStatus
) -> None:
    assert machine.python(base, arguments, system).status is status


def test_missing_and_slow_libraries_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    assert machine.event_loop().status is CheckStatus.OK
    monkeypatch.setitem(sys.modules, "uvloop", None)
    assert machine.event_loop().hint == "pip install uvloop"
    monkeypatch.setattr(machine, "LIBRARIES", ("click", "no-such-library"))
    assert machine.versions().hint == "not installed: no-such-library"
    slow = types.ModuleType("google_crc32c")
    slow.implementation = "python"  # type: ignore[attr-defined]
    monkeypatch.setattr(importlib, "import_module", lambda _name: slow)
    assert machine.checksums().status is CheckStatus.FAIL


@pytest.mark.parametrize(
    ("soft", "hard", "status"),
    [
        (1024, 4096, CheckStatus.WARN),
        (1024, 1 << 20, CheckStatus.OK),
        (1024, resource.RLIM_INFINITY, CheckStatus.OK),
    ],
)
def test_a_low_descriptor_limit_is_a_warning(soft: int, hard: int, status: CheckStatus) -> None:
    assert machine.descriptors(soft, hard).status is status


def test_little_available_memory_is_a_warning(tmp_path: Path) -> None:
    table = tmp_path / "meminfo"
    assert machine.memory(table).status is CheckStatus.SKIPPED
    table.write_text("MemTotal: 1000000 kB\nMemAvailable:     100000 kB\n")
    assert machine.memory(table).status is CheckStatus.WARN
    table.write_text("MemAvailable: 8388608 kB\n")
    assert machine.memory(table) == CheckResult("memory", CheckStatus.OK, "8.0 GiB available")


@pytest.mark.parametrize(
    ("state", "status"),
    [
        (None, CheckStatus.SKIPPED),
        (-1, CheckStatus.SKIPPED),
        (5, CheckStatus.WARN),
        (0, CheckStatus.OK),
        (1, CheckStatus.OK),
    ],
)
def test_an_unsynchronized_clock_is_a_warning(state: int | None, status: CheckStatus) -> None:
    assert machine.clock(state).status is status


def test_free_space_and_sync_time_are_graded() -> None:
    place = Path("/data")
    assert [machine.disk_space(place, free).status for free in (100 * GIB, 5 * GIB, GIB // 2)] == [
        CheckStatus.OK,
        CheckStatus.WARN,
        CheckStatus.FAIL,
    ]
    assert [machine.syncs(place, took).status for took in (0.001, 2.0, 20.0, 200.0)] == [
        CheckStatus.WARN,
        CheckStatus.OK,
        CheckStatus.WARN,
        CheckStatus.FAIL,
    ]


def test_an_unwritable_directory_is_a_warning_and_is_not_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)
    found = {each.check: each for each in machine.disk(tmp_path)}
    assert found["data directory"].status is CheckStatus.WARN
    assert "sync" not in found


def test_a_disk_error_fails_the_sync_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_place: Path) -> float:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(machine, "measure", broken)
    found = {each.check: each for each in machine.disk(tmp_path)}
    assert found["sync"].status is CheckStatus.FAIL


def test_a_slow_disk_is_not_measured_for_long(tmp_path: Path) -> None:
    times = iter(range(1000))
    assert machine.measure(tmp_path, now=lambda: float(next(times))) == 1000.0
    assert next(times) < 10


@pytest.mark.parametrize(
    ("kind", "status"),
    [("ext4", CheckStatus.OK), ("tmpfs", CheckStatus.WARN), ("nfs4", CheckStatus.WARN), ("", CheckStatus.SKIPPED)],
)
def test_tmpfs_and_nfs_are_warnings(kind: str, status: CheckStatus) -> None:
    assert machine.file_system(Path("/data"), kind).status is status


def test_the_sync_method_is_reported_with_its_reason() -> None:
    assert machine.sync_method("xfs", kernel_reports=True).found.startswith("syncfs for more than one changed file")
    found = machine.sync_method("overlay", kernel_reports=True).found
    assert found.startswith("fdatasync of each file")
    assert "overlay" in found


@pytest.mark.parametrize(("count", "text"), [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (50 * GIB, "50 GiB")])
def test_sizes_are_shown_in_binary_units(count: int, text: str) -> None:
    assert machine.size(count) == text
