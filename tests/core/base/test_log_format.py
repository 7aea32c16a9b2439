"""The broker's own log: both forms, levels by Kafka's names."""

from __future__ import annotations

import io
import json
import logging
from collections.abc import Iterator

import pytest

from moldau.core.base import log_format


@pytest.fixture(autouse=True)
def _undone() -> Iterator[None]:
    """Other tests look at records by handlers of their own."""
    root = logging.getLogger()
    ours = logging.getLogger(log_format.MOLDAU_LOGGER)
    handlers = root.handlers[:]
    levels = (root.level, ours.level)
    root.handlers[:] = []
    yield
    root.handlers[:] = handlers
    root.setLevel(levels[0])
    ours.setLevel(levels[1])


def said(form: str, level: str) -> str:
    stream = io.StringIO()
    log_format.set_up(form, level, stream, 7)
    log = logging.getLogger("moldau.server")
    log.debug("small")
    log.warning("%d of %s", 3, "them")
    try:
        raise ValueError("why")
    except ValueError:
        log.exception("it failed")
    logging.getLogger("somebody.else").debug("chatter")
    return stream.getvalue()


def test_json_is_one_object_a_line() -> None:
    small, warning, failure = [json.loads(line) for line in said("json", "DEBUG").splitlines()]
    assert (small["level"], small["message"]) == ("DEBUG", "small")
    assert (warning["level"], warning["logger"], warning["message"]) == ("WARN", "moldau.server", "3 of them")
    assert warning["broker"] == 7
    assert warning["time"].endswith("Z")
    assert len(warning["time"]) == len("2026-11-24T12:00:00.000Z")
    assert failure["message"] == "it failed"
    assert failure["error"].endswith("ValueError: why")


def test_console_lines_have_the_level_logger_message_and_trace() -> None:
    warning, failure, *trace = said("console", "INFO").splitlines()
    assert warning.endswith(" WARN moldau.server: 3 of them")
    assert failure.endswith(" ERROR moldau.server: it failed")
    assert trace[-1] == "ValueError: why"


def test_messages_below_the_level_are_not_logged() -> None:
    assert said("console", "FATAL") == ""


def test_a_json_line_carries_extra_fields() -> None:
    assert json.loads(log_format.json_line("INFO", "ready", broker=1))["broker"] == 1
