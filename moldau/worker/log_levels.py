"""Log levels of this process, read and changed through Kafka Connect's `/admin/loggers` API.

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
    """Every logger whose level was set, and the root."""
    return {name: _describe(name, logger) for name, logger in _loggers().items() if logger.level or name == "root"}


def level(name: str) -> dict[str, Any]:
    """The effective level of a logger. Raises RestError if it does not exist."""
    logger = _loggers().get(name)
    if logger is None:
        raise RestError(404, f"Logger {name} not found.")
    return _describe(name, logger)


def set_level(name: str, level: str) -> list[str]:
    """Set the level of a logger and its descendants, and return their names. Raises RestError."""
    number = _LEVELS.get(level.upper())
    if number is None:
        raise RestError(404, f"invalid log level '{level}'.")
    everything = _loggers()
    below = [each for each in everything if name == "root" or each == name or each.startswith(f"{name}.")]
    for each in {*below, name}:
        logging.getLogger(None if each == "root" else each).setLevel(number)
        _changed_ms[each] = time.time_ns() // 1_000_000
    return sorted({*below, name})


def _loggers() -> dict[str, logging.Logger]:
    found = {
        name: logger for name, logger in logging.root.manager.loggerDict.items() if isinstance(logger, logging.Logger)
    }
    return {"root": logging.root, **dict(sorted(found.items()))}


def _describe(name: str, logger: logging.Logger) -> dict[str, Any]:
    number = logger.getEffectiveLevel()
    return {"level": _NAMES.get(number, logging.getLevelName(number)), "last_modified": _changed_ms.get(name)}
