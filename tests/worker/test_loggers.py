"""Levels of loggers are shown and set as Kafka Connect does."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from moldau.worker import loggers
from moldau.worker.http import RestError


@pytest.fixture(autouse=True)
def as_before() -> Iterator[None]:
    known = {name: each.level for name, each in loggers._loggers().items()}
    yield
    for name, each in loggers._loggers().items():
        each.setLevel(known.get(name, 0))


def test_a_level_holds_for_a_logger_and_all_below() -> None:
    below, beside = logging.getLogger("levels.test.below"), logging.getLogger("levels.other")
    assert loggers.set_level("levels.test", "debug") == ["levels.test", "levels.test.below"]
    assert below.level == logging.DEBUG
    assert beside.level == 0
    found = loggers.level("levels.test.below")
    assert found["level"] == "DEBUG"
    assert found["last_modified"] > 1_700_000_000_000
    assert loggers.levels()["levels.test"]["level"] == "DEBUG"
    assert "levels.other" not in loggers.levels()


def test_the_root_is_above_all() -> None:
    below = logging.getLogger("levels.test.below")
    assert {"root", "levels.test.below"} <= set(loggers.set_level("root", "WARN"))
    assert below.level == logging.root.level == logging.WARNING


def test_what_is_not_there() -> None:
    with pytest.raises(RestError, match=r"Logger no\.such not found"):
        loggers.level("no.such")
    with pytest.raises(RestError, match="invalid log level 'LOUD'"):
        loggers.set_level("root", "LOUD")
