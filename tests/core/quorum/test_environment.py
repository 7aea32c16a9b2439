"""What a replica is given when there are no other nodes."""

from __future__ import annotations

import pytest

from moldau.core.base.executors import InlineExecutor
from moldau.core.quorum.environment import QuorumEnvironment
from tests.support.faults.memory_files import MemoryFiles
from tests.support.manual_clock import ManualClock
from tests.support.metadata.manual_log import Deferred


def test_the_default_environment_runs_no_timers_and_logs_failures(caplog: pytest.LogCaptureFixture) -> None:
    host = QuorumEnvironment(MemoryFiles(), ManualClock(), InlineExecutor(), Deferred())
    calls: list[int] = []
    host.after(0, lambda: calls.append(1))
    assert calls == []
    assert host.random(7) == 0
    host.fail("the disk is gone")
    assert "the disk is gone" in caplog.text
