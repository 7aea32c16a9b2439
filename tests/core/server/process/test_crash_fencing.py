"""The controller hears that a broker has ended. Apache Kafka's: tests/interop/cluster/test_supervised.py."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from moldau.core.net.node_client import NodeAddress
from moldau.core.server.process.crash_fencing import crash_note, fence_crashed_broker
from tests.support.brokers.ports import free_port


def test_no_crash_note_is_made_without_an_epoch_and_a_controller() -> None:
    assert crash_note(-1, NodeAddress("here", 9093, "CONTROLLER")) == crash_note(7, None) == ""


def test_an_unreachable_controller_is_logged_and_not_retried(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "moldau"):
        fence_crashed_broker(
            {"log.dirs": str(tmp_path)}, crash_note(7, NodeAddress("127.0.0.1", free_port(), "PLAINTEXT"))
        )
    assert "could not notify the controller that broker 1 has exited: connection refused" in caplog.text
