"""Reads and changes log levels at runtime, as Kafka's BROKER_LOGGER resource. Changes are lost on restart.

Logger names are Python's (`root` and those below `moldau`); level names are Kafka's.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.log_format import LEVEL_NAMES, LEVELS, MOLDAU_LOGGER
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigChange

ROOT = "root"


def levels() -> dict[str, str]:
    """Return the effective level of the root logger and of each Moldau logger."""
    by_name = {ROOT: _level_name(logging.getLogger())}
    for name, logger in sorted(logging.Logger.manager.loggerDict.items()):
        if isinstance(logger, logging.Logger) and (name == MOLDAU_LOGGER or name.startswith(f"{MOLDAU_LOGGER}.")):
            by_name[name] = _level_name(logger)
    return by_name


def alter(changes: Sequence[ConfigChange], *, validate_only: bool = False) -> Refusal | None:
    """Set log levels, or reset them to the parent logger's level.

    If any change is invalid, apply none and return the error.
    """
    known = levels()
    for change in changes:
        refusal = _refusal(change, known)
        if refusal is not None:
            return refusal
    if not validate_only:
        for name, op, value in changes:
            logging.getLogger(name).setLevel(LEVELS[value or ""] if op == AlterConfigOp.SET else logging.NOTSET)
    return None


def _refusal(change: ConfigChange, known: dict[str, str]) -> Refusal | None:
    """Return Kafka's error for an invalid change of a log level, or None if the change is valid."""
    name, op, value = change
    if op in (AlterConfigOp.APPEND, AlterConfigOp.SUBTRACT):
        text = f"{AlterConfigOp(op).name} operation is not allowed for the BROKER_LOGGER resource"
        return Refusal(ErrorCode.INVALID_REQUEST, text)
    if op not in (AlterConfigOp.SET, AlterConfigOp.DELETE):
        return Refusal(ErrorCode.INVALID_REQUEST, f"Unknown operations type {op}")
    if name not in known:
        return Refusal(ErrorCode.INVALID_CONFIG, f"Logger {name} does not exist!")
    if op == AlterConfigOp.SET and value not in LEVELS:
        return Refusal(
            ErrorCode.INVALID_CONFIG,
            f"Cannot set the log level of {name} to {value} as it is not a supported log level. "
            f"Valid log levels are {', '.join(sorted(LEVELS))}",
        )
    if op == AlterConfigOp.DELETE and name == ROOT:
        return Refusal(ErrorCode.INVALID_REQUEST, "Removing the log level of the root logger is not allowed")
    return None


def _level_name(logger: logging.Logger) -> str:
    level = logger.getEffectiveLevel()
    known = max((number for number in LEVEL_NAMES if number <= level), default=LEVELS["TRACE"])
    return LEVEL_NAMES[known]
