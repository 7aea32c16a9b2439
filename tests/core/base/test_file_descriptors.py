"""Each use of descriptors leaves some to those that matter more."""

from __future__ import annotations

import resource
import sys
from pathlib import Path

import pytest

from moldau.core.base import file_descriptors
from tests.support.brokers.in_process import InProcessBroker


@pytest.mark.parametrize("limit", [64, 256, 1024, 4096, 20_000, 1 << 20, sys.maxsize])
def test_connections_end_before_segments_and_segments_before_the_rest(limit: int) -> None:
    at_once = file_descriptors.accept_batch_size(limit)
    connections = file_descriptors.connection_fd_limit(limit)
    segments = file_descriptors.segment_fd_limit(limit)
    assert limit // 2 <= connections < segments < limit
    assert segments + at_once < limit, "what was accepted and not refused yet takes nothing from checkpoints"
    assert 1 <= at_once <= 512


def test_the_limit_is_the_processes_own(monkeypatch: pytest.MonkeyPatch) -> None:
    assert file_descriptors.soft_limit() == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    monkeypatch.setattr(resource, "getrlimit", lambda _what: (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    assert file_descriptors.soft_limit() == sys.maxsize


def test_the_open_file_limit_is_raised_as_far_as_the_system_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[tuple[int, int]] = []
    limits = {"now": (1024, 4096)}
    monkeypatch.setattr("moldau.core.base.macos.open_files_max", lambda: None)
    monkeypatch.setattr(resource, "getrlimit", lambda _which: limits["now"])
    monkeypatch.setattr(resource, "setrlimit", lambda _which, wanted: asked.append(wanted))
    file_descriptors.raise_open_files_limit()
    limits["now"] = (4096, 4096)
    file_descriptors.raise_open_files_limit()
    limits["now"] = (1024, resource.RLIM_INFINITY)
    file_descriptors.raise_open_files_limit()
    limits["now"] = (resource.RLIM_INFINITY, resource.RLIM_INFINITY)
    file_descriptors.raise_open_files_limit()
    assert asked == [(4096, 4096), (file_descriptors.OPEN_FILES_WANTED, resource.RLIM_INFINITY)]


@pytest.mark.parametrize("limit", [256, 1024, 1 << 20])
def test_segments_cannot_take_the_reserve_of_connections(limit: int) -> None:
    reserved = file_descriptors.reserved_for_connections(limit)
    segments = file_descriptors.segment_fd_limit(limit)
    for first in (file_descriptors.connection_fd_limit(limit), segments - 1, segments):
        assert all(file_descriptors.admits_connection(limit, first + count, count) for count in range(reserved))
    assert not file_descriptors.admits_connection(limit, segments - 1, reserved)
    assert not file_descriptors.admits_connection(limit, segments + reserved, 0)
    assert segments + reserved + file_descriptors.accept_batch_size(limit) < limit


@pytest.mark.parametrize(("reserve", "reserved"), [(0, 0), (300, 300), (5000, 512)])
def test_the_reserve_can_be_set(reserve: int, reserved: int) -> None:
    segments = file_descriptors.segment_fd_limit(1024, reserve)
    assert segments == file_descriptors.segment_fd_limit(1024) + 64 - reserved
    assert sum(file_descriptors.admits_connection(1024, each, 0, reserve) for each in range(segments, 1024)) == reserved


def test_the_brokers_setting_reaches_its_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reserves: list[int] = []

    def segments_below(limit: int, reserve: int = file_descriptors.AUTOMATIC) -> int:
        reserves.append(reserve)
        return limit

    monkeypatch.setattr(file_descriptors, "segment_fd_limit", segments_below)
    with InProcessBroker(tmp_path, {"moldau.connections.reserved.descriptors": "77"}):
        assert 77 in reserves
