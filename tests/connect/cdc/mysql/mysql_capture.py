"""Runs the connector in the test's process, against a real server."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from moldau.connect.cdc.mysql.source import MariaDbSource, MySqlSource
from moldau.connect.records import Position, Positions, SourceRecord
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.mysql import MySQL
from tests.support.waiting import wait_until


def settings_for(server: MariaDB) -> dict[str, str]:
    return {
        "database.hostname": "127.0.0.1",
        "database.port": str(server.port),
        "database.user": server.user,
        "database.ssl.mode": "disabled",
        "topic.prefix": "db",
        "include.schema.changes": "false",
    }


class MySqlCapture:
    """Keeps the records and the offset of all its runs."""

    def __init__(self, server: MariaDB) -> None:
        self.server = server
        self.sql = server.execute
        self.settings = settings_for(server)
        self.records: list[SourceRecord] = []
        self.position: Position | None = None

    @contextmanager
    def running(self, *, once: bool = False) -> Iterator[MySqlSource]:
        self.source = (MySqlSource if isinstance(self.server, MySQL) else MariaDbSource)("test", self.settings)
        self.source.once = once
        try:
            self.source.start(Positions([({"server": self.settings["topic.prefix"]}, self.position)]))
            yield self.source
        finally:
            self.source.stop()

    def poll(self) -> bool:
        batch = self.source.poll(0.05)
        if batch is not None:
            self.records += batch.records
            self.position = json.loads(json.dumps(batch.position))
        return batch is not None

    def poll_until(self, condition: Callable[[], object]) -> None:
        def poll_while_busy() -> bool:
            while not condition():
                if not self.poll():
                    return False
            return True

        wait_until(poll_while_busy, state=lambda: (self.changes(), self.position), timeout_s=120)

    def run(self, *, records: int | None = None) -> list[tuple[str, Any]]:
        """Run to the end of the binlog, or crash after that many more records. Returns the new changes."""
        before = len(self.records)
        with self.running(once=True):
            while (records is None or len(self.records) < before + records) and self.poll():
                pass
        return self.changes(before)

    def changes(self, start: int = 0) -> list[tuple[str, Any]]:
        """Each change's operation, and its row after or else before it."""
        values = [each.value for each in self.records[start:] if each.value and "op" in each.value]
        return [(each["op"], each["after"] or each["before"]) for each in values]

    def replica(self, table: str) -> list[tuple[Any, ...]]:
        """The rows that the records leave. Each must fit the row before it, so none is missing or repeated."""
        return replayed([(each.key, each.value) for each in self.records if each.topic == f"db.shop.{table}"])


def replayed(records: list[tuple[Any, Any]]) -> list[tuple[Any, ...]]:
    rows: dict[str, Any] = {}
    for key, value in records:
        if value is not None:
            assert rows.pop(repr(key), None) == value["before"], value
            if value["after"] is not None:
                rows[repr(key)] = value["after"]
    return sorted(tuple(row.values()) for row in rows.values())
