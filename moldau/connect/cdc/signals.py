"""Parses Debezium's signals, and reads them from the signal topic.

A signal is a command to the connector, such as `execute-snapshot`. It arrives as a row of the signal table, or as a
record of the signal topic whose key is the connector's topic prefix.

A signal's conditions are SQL that runs as the connector's user, so whoever may send signals is trusted.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from moldau.client.config import from_java
from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.names import Patterns, TableId
from moldau.connect.records import Position
from moldau.core.base.documents import load_struct

logger = logging.getLogger("moldau.connect")

_TYPES = ("execute-snapshot", "stop-snapshot", "pause-snapshot", "resume-snapshot", "log")
_OFFSET = "moldau_signal_offset"


class _Condition(msgspec.Struct, rename="kebab"):
    data_collection: str
    filter: str


class _Data(msgspec.Struct, rename="kebab"):
    data_collections: list[str] = []
    type: str = "incremental"
    additional_conditions: list[_Condition] = []
    additional_condition: str | None = None
    surrogate_key: str | None = None
    message: str = ""


class _Message(msgspec.Struct):
    type: str
    data: msgspec.Raw = msgspec.Raw(b"{}")


class Signal(NamedTuple):
    """A parsed snapshot signal. As in Debezium, its `conditions` are raw SQL from the signal's sender."""

    type: str
    tables: Patterns
    blocking: bool
    conditions: Sequence[tuple[Patterns, str]]
    surrogate_key: str | None

    def names(self, table: TableId) -> bool:
        """Return whether the signal applies to a table."""
        return _names(self.tables, table)

    def condition(self, table: TableId) -> str | None:
        """Return the signal's SQL filter for a table, or None."""
        return next((condition for tables, condition in self.conditions if _names(tables, table)), None)


def _names(patterns: Patterns, table: TableId) -> bool:
    """Return whether the patterns match a table's name, with or without quotes."""
    namespace, name = table
    return any(map(patterns.match, (str(table), f'"{namespace}"."{name}"', f'{namespace}."{name}"')))


def parse_signal(connector: CaptureSource, kind: str, data: str | bytes | None) -> Signal | None:
    """Parse a signal. Return None for an invalid signal, and for a `log` signal, which is handled here.

    An invalid signal is only logged and counted. Failing the task would not help, because the same signal would be read
    again after a restart.
    """
    try:
        if kind not in _TYPES:
            raise ValueError(f"the types are {', '.join(_TYPES)}")
        request = load_struct(data or "{}", _Data)
        if request.type.lower() not in ("incremental", "blocking"):
            raise ValueError("the type of a snapshot must be incremental or blocking")
        if kind == "execute-snapshot" and not request.data_collections:
            raise ValueError("data-collections names no table")
        conditions = [(Patterns([entry.data_collection]), entry.filter) for entry in request.additional_conditions]
        if request.additional_condition:
            conditions.append((Patterns(".*"), request.additional_condition))
        tables = Patterns(request.data_collections)
    except ValueError as error:
        _skip(connector, kind, error)
        return None
    if kind == "log":
        logger.info("%s: signal: %s", connector.name, request.message)
        return None
    return Signal(kind, tables, request.type.lower() == "blocking", conditions, request.surrogate_key or None)


def _skip(connector: CaptureSource, kind: str, error: ValueError) -> None:
    """Count and log an invalid signal."""
    connector.counts["invalid_signals"] += 1
    logger.warning("%s skips an invalid %s signal: %s", connector.name, kind, error)


class SignalTopic:
    """Reads signals from partition 0 of the signal topic. Its offset is stored in the connector's position."""

    def __init__(self, connector: CaptureSource, position: Position | None) -> None:
        """Start a consumer at the stored offset, if the `kafka` signal channel is enabled."""
        self._connector = connector
        stored = (position or {}).get(_OFFSET)
        self._offset = stored if isinstance(stored, int) else None
        self._due_s = 0.0
        self._consumer: Consumer | None = None
        worker = None if connector.signal_servers else connector.destinations.connection()
        if "kafka" in connector.signal_channels and (connector.signal_servers or worker):
            settings: dict[str, Any] = {
                "bootstrap.servers": connector.signal_servers,
                "group.id": "kafka-signal",
                **from_java(connector.signal_consumer),
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                # Refresh the metadata often, because the signal topic may not exist yet.
                "topic.metadata.refresh.interval.ms": max(1000, connector.signal_poll_ms),
                "logger": logger,
            }
            self._consumer = Consumer(settings) if worker is None else worker.consumer(settings)
            topic = connector.signal_topic or f"{connector.prefix}-signal"
            self._consumer.assign([TopicPartition(topic, 0, self._offset or OFFSET_BEGINNING)])

    @property
    def position(self) -> Position:
        return {} if self._offset is None else {_OFFSET: self._offset}

    def poll(self) -> list[Signal]:
        """Return the new signals whose key is the connector's topic prefix, without waiting."""
        if self._consumer is None or time.monotonic() < self._due_s:
            return []
        self._due_s = time.monotonic() + self._connector.signal_poll_ms / 1000
        signals = []
        for message in self._consumer.consume(100, 0):
            if error := message.error():
                logger.warning("%s cannot read its signal topic: %s", self._connector.name, error.str())
                continue
            self._offset = (message.offset() or 0) + 1
            if message.key() == self._connector.prefix.encode():
                try:
                    content = load_struct(message.value() or b"", _Message)
                except ValueError as invalid:
                    _skip(self._connector, "kafka", invalid)
                else:
                    signals.append(parse_signal(self._connector, content.type, bytes(content.data)))
        return [signal for signal in signals if signal is not None]

    def close(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
