"""Defines the log formats of the broker and all other parts: plain text or JSON lines, with Kafka's level names."""

from __future__ import annotations

import json
import logging
import time
from typing import TextIO

FORMATS = ("console", "json")

# The level names are log4j's, because Kafka's configs use them.
LEVELS = {
    "DEBUG": logging.DEBUG,
    "ERROR": logging.ERROR,
    "FATAL": logging.CRITICAL,
    "INFO": logging.INFO,
    "TRACE": 5,
    "WARN": logging.WARNING,
}
LEVEL_NAMES = {number: name for name, number in LEVELS.items()}

MOLDAU_LOGGER = "moldau"  # the parent of all our loggers


def set_up(form: str, level: str, stream: TextIO, node_id: int | None = None) -> None:
    """Log at `level` and above to `stream`, replacing any earlier setup. `form` is `console` or `json`."""
    handler = logging.StreamHandler(stream)
    handler.setFormatter(JsonFormatter(node_id) if form == "json" else ConsoleFormatter())
    logging.basicConfig(level=LEVELS["INFO"], handlers=[handler], force=True)
    logging.getLogger(MOLDAU_LOGGER).setLevel(LEVELS[level])


def json_line(level: str, message: str, **more: object) -> str:
    """Format one JSON log line, without the newline."""
    return json.dumps({"time": _utc(time.time()), "level": level, "logger": MOLDAU_LOGGER, "message": message, **more})


class ConsoleFormatter(logging.Formatter):
    """Formats log records as text, such as `2026-11-24 12:00:00,000 INFO moldau.server: message`."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(name)s: %(message)s")

    def format(self, record: logging.LogRecord) -> str:
        record.levelname = LEVEL_NAMES.get(record.levelno, record.levelname)
        return super().format(record)


class JsonFormatter(logging.Formatter):
    """Formats each log record as one line of JSON.

    The fields are `time` (UTC), `level`, `logger` and `message`, plus `broker` if known and `error` for a traceback.
    """

    def __init__(self, node_id: int | None = None) -> None:
        super().__init__()
        self._broker: dict[str, object] = {} if node_id is None else {"broker": node_id}

    def context(self, _record: logging.LogRecord) -> dict[str, object]:
        """Return the fields that say where a record comes from."""
        return self._broker

    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, object] = {
            "time": _utc(record.created),
            "level": LEVEL_NAMES.get(record.levelno, record.levelname),
            "logger": record.name,
            "message": record.getMessage(),
            **self.context(record),
        }
        if record.exc_info:
            fields["error"] = self.formatException(record.exc_info)
        if record.stack_info:
            fields["stack"] = record.stack_info
        return json.dumps(fields)


def _utc(seconds: float) -> str:
    whole = int(seconds)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(whole))}.{int((seconds - whole) * 1000):03d}Z"
