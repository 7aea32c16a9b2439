"""Reads and changes this process's log levels, for Kafka Connect's `/admin/loggers` API.

A level applies to a logger and its descendants: `moldau.connect` for every connector, `root` for everything.
"""

from __future__ import annotations

import logging
import time
from typing import Any

from moldau.worker.rest import RestError

# Log4j's names, which Kafka's tools send and show.
_LEVELS = {
    "TRACE": 5,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    "ERROR": logging.ERROR,
    "FATAL": logging.CRITICAL,
    "OFF": logging.CRITICAL + 10,
}
_NAMES = {number: name for name, number in _LEVELS.items()}
_changed_ms: dict[str, int] = {}


def levels() -> dict[str, Any]:
    """Return the levels of the root logger and of every logger whose level was set."""
    return {name: _describe(name, logger) for name, logger in _loggers().items() if logger.level or name == "root"}


def level(name: str) -> dict[str, Any]:
    """Return the effective level of a logger. Raise RestError if the logger does not exist."""
    logger = _loggers().get(name)
    if logger is None:
        raise RestError(404, f"Logger {name} not found.")
    return _describe(name, logger)


def set_level(name: str, level: str) -> list[str]:
    """Set the level of a logger and its descendants, and return their names. Raise RestError for a bad level."""
    number = _LEVELS.get(level.upper())
    if number is None:
        raise RestError(404, f"invalid log level '{level}'.")
    everything = _loggers()
    below = [other for other in everything if name == "root" or other == name or other.startswith(f"{name}.")]
    for target in {*below, name}:
        logging.getLogger(None if target == "root" else target).setLevel(number)
        _changed_ms[target] = time.time_ns() // 1_000_000
    return sorted({*below, name})


def _loggers() -> dict[str, logging.Logger]:
    loggers = {
        name: logger for name, logger in logging.root.manager.loggerDict.items() if isinstance(logger, logging.Logger)
    }
    return {"root": logging.root, **dict(sorted(loggers.items()))}


def _describe(name: str, logger: logging.Logger) -> dict[str, Any]:
    number = logger.getEffectiveLevel()
    return {"level": _NAMES.get(number, logging.getLevelName(number)), "last_modified": _changed_ms.get(name)}
