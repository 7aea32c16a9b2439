"""The PostgreSQL capture connector. It imports psycopg only when it starts, so checking settings needs no driver."""

from __future__ import annotations

from typing import TYPE_CHECKING

from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.reread_protocols import Events
from moldau.connect.records import Position, Positions, SourceBatch
from moldau.core.base.errors import ConfigError
from moldau.core.base.extras import install_command

if TYPE_CHECKING:
    from moldau.connect.cdc.postgresql.capture import Capture


class PostgresSource(PostgresSettings):
    """Captures the changes of a PostgreSQL database, with Debezium's settings and records."""

    unfinished_fields = ("moldau_commit", "moldau_snapshot")
    reread_fields = ("moldau_incremental", "moldau_hidden_keys")
    _capture: Capture | None = None
    _earlier: Position | None = None  # an offset that is not resumed, but still names the slot

    def keep_setup(self, position: Position | None) -> None:
        self._earlier = position

    def start(self, positions: Positions) -> None:
        try:
            from moldau.connect.cdc.postgresql.capture import Capture
        except ImportError as missing:
            raise ConfigError(f"PostgreSQL needs psycopg: {install_command('postgres')}") from missing
        self._capture = Capture(self)
        self._capture.start(positions.get(self.partition), self._earlier)

    def poll(self, wait_s: float) -> SourceBatch | None:
        assert self._capture is not None
        return self._capture.poll(wait_s)

    def committed(self, positions: Positions) -> None:
        assert self._capture is not None
        self._capture.committed(positions.get(self.partition))

    def release_for_pause(self) -> None:
        """End an open snapshot transaction, so that a paused task holds no table locks."""
        assert self._capture is not None
        self._capture.close_snapshot()

    def describe_table(self, table: TableId) -> Events | None:
        assert self._capture is not None
        return self._capture.describe_table(table)

    def awaits_snapshot(self, table: TableId) -> bool:
        assert self._capture is not None
        return self._capture.awaits_snapshot(table)

    def interrupt(self) -> None:
        if self._capture is not None:
            self._capture.connections.cancel()

    def stop(self) -> None:
        if self._capture is not None:
            self._capture.close()
