"""Builds the heartbeat records that a capture connector sends every `heartbeat.interval.ms`."""

from __future__ import annotations

import time

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.schemas import INT64, STRING, connector_struct
from moldau.connect.records import SourceRecord

_KEY = connector_struct("common.ServerNameKey", serverName=STRING)
_VALUE = connector_struct("common.Heartbeat", ts_ms=INT64)


class Heartbeats:
    """Decides when a heartbeat is due. The connector runs `heartbeat.action.query` with each one."""

    def __init__(self, connector: CaptureSource) -> None:
        self._connector = connector
        self._interval_s = connector.heartbeat_ms / 1000
        self._topic = connector.heartbeat_topic
        self._due_s = 0.0

    def due(self) -> SourceRecord | None:
        """Return a heartbeat record if the interval has passed, and start the next interval."""
        if not self._interval_s or time.monotonic() < self._due_s:
            return None
        self._due_s = time.monotonic() + self._interval_s
        value = {"ts_ms": time.time_ns() // 1_000_000}
        key = {"serverName": self._connector.prefix}
        return SourceRecord(self._topic, value, key, None, self._connector.headers, _VALUE, _KEY)
