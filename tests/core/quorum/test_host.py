"""What a replica is given when there are no other nodes."""

from __future__ import annotations

import pytest

from moldau.core.base.clock import ManualClock
from moldau.core.base.workers import InlineExecutor
from moldau.core.quorum.host import QuorumEnvironment
from tests.support.manual_log import Deferred
from tests.support.memory_files import MemoryFiles


def test_a_lone_voter_waits_for_nobody(caplog: pytest.LogCaptureFixture) -> None:
    host = QuorumEnvironment(MemoryFiles(), ManualClock(), InlineExecutor(), Deferred())
    calls: list[int] = []
    host.after(0, lambda: calls.append(1))
    assert calls == []
    assert host.random(7) == 0
    host.fail("the disk is gone")
    assert "the disk is gone" in caplog.text
