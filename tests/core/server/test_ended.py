"""The controller hears that a broker has ended. Apache Kafka's: tests/interop/test_supervised.py."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from moldau.core.net.links import Address
from moldau.core.server.ended import note_of, tell_of_end
from tests.support.ports import free_port


def test_no_note_where_nobody_could_be_told() -> None:
    assert note_of(-1, Address("here", 9093, "CONTROLLER")) == note_of(7, None) == ""


def test_a_controller_that_is_gone_too_is_tried_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "moldau"):
        tell_of_end({"log.dirs": str(tmp_path)}, note_of(7, Address("127.0.0.1", free_port(), "PLAINTEXT")))
    assert "could not notify the controller that broker 1 has exited: connection refused" in caplog.text
