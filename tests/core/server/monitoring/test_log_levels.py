"""Levels of loggers while the broker runs."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from moldau.core.base.errors import Refusal
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigChange
from moldau.core.server.monitoring import log_levels

NAME = "moldau.test.loggers"


@pytest.fixture(autouse=True)
def logger() -> Iterator[logging.Logger]:
    logger = logging.getLogger(NAME)
    yield logger
    logger.setLevel(logging.NOTSET)


def test_only_our_loggers_and_the_root_are_listed(logger: logging.Logger) -> None:
    logging.getLogger("somebody.else")
    logger.setLevel(logging.WARNING)
    found = log_levels.levels()
    assert found[NAME] == "WARN"
    assert "root" in found
    assert "somebody.else" not in found
    logger.setLevel(7)
    assert log_levels.levels()[NAME] == "TRACE"


def test_levels_are_set_and_taken_back(logger: logging.Logger) -> None:
    assert log_levels.alter([ConfigChange(NAME, AlterConfigOp.SET, "FATAL")]) is None
    assert logger.level == logging.CRITICAL
    assert log_levels.alter([ConfigChange(NAME, AlterConfigOp.DELETE, None)]) is None
    assert logger.level == logging.NOTSET


def test_one_invalid_change_rejects_all_and_validate_only_changes_nothing(logger: logging.Logger) -> None:
    assert (
        log_levels.alter(
            [ConfigChange(NAME, AlterConfigOp.SET, "DEBUG"), ConfigChange("no.such", AlterConfigOp.SET, "DEBUG")]
        )
        is not None
    )
    assert log_levels.alter([ConfigChange(NAME, AlterConfigOp.SET, "DEBUG")], validate_only=True) is None
    assert logger.level == logging.NOTSET


@pytest.mark.parametrize(
    ("change", "code", "text"),
    [
        (
            ConfigChange("root", AlterConfigOp.SET, "debug"),
            40,
            "Cannot set the log level of root to debug as it is not a supported log level. Valid log levels are "
            "DEBUG, ERROR, FATAL, INFO, TRACE, WARN",
        ),
        (ConfigChange("no.such", AlterConfigOp.SET, "INFO"), 40, "Logger no.such does not exist!"),
        (
            ConfigChange("root", AlterConfigOp.DELETE, None),
            42,
            "Removing the log level of the root logger is not allowed",
        ),
        (
            ConfigChange("root", AlterConfigOp.APPEND, "INFO"),
            42,
            "APPEND operation is not allowed for the BROKER_LOGGER resource",
        ),
        (ConfigChange("root", 9, "INFO"), 42, "Unknown operations type 9"),
    ],
)
def test_invalid_level_changes_get_their_error_code_and_message(change: ConfigChange, code: int, text: str) -> None:
    found = log_levels.alter([change])
    assert isinstance(found, Refusal)
    assert (found.code, found.message) == (code, text)
