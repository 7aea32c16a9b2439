"""Levels of loggers are shown and set as Kafka Connect does."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from moldau.worker import log_levels
from moldau.worker.rest import RestError


@pytest.fixture(autouse=True)
def as_before() -> Iterator[None]:
    known = {name: each.level for name, each in log_levels._loggers().items()}
    yield
    for name, each in log_levels._loggers().items():
        each.setLevel(known.get(name, 0))


def test_a_level_applies_to_a_logger_and_its_descendants() -> None:
    below = logging.getLogger("levels.test.below")
    beside = logging.getLogger("levels.other")
    assert log_levels.set_level("levels.test", "debug") == ["levels.test", "levels.test.below"]
    assert below.level == logging.DEBUG
    assert beside.level == 0
    found = log_levels.level("levels.test.below")
    assert found["level"] == "DEBUG"
    assert found["last_modified"] > 1_700_000_000_000
    assert log_levels.levels()["levels.test"]["level"] == "DEBUG"
    assert "levels.other" not in log_levels.levels()


def test_the_root_level_applies_to_all_loggers() -> None:
    below = logging.getLogger("levels.test.below")
    assert {"root", "levels.test.below"} <= set(log_levels.set_level("root", "WARN"))
    assert below.level == logging.root.level == logging.WARNING


def test_unknown_loggers_and_levels_are_rejected() -> None:
    with pytest.raises(RestError, match=r"Logger no\.such not found"):
        log_levels.level("no.such")
    with pytest.raises(RestError, match="invalid log level 'LOUD'"):
        log_levels.set_level("root", "LOUD")
