"""The connectors that capture the changes of MySQL and MariaDB. Importing them needs no driver."""

from __future__ import annotations

from typing import TYPE_CHECKING

from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.reread_protocols import Events
from moldau.connect.records import Positions, SourceBatch

if TYPE_CHECKING:
    from moldau.connect.cdc.mysql.capture import Capture


class MySqlSource(BinlogSettings):
    """Debezium's MySqlConnector: a snapshot of the tables, then their changes from the binlog."""

    connector_name = "mysql"
    unfinished_fields = ("event", "moldau_snapshot")
    reread_fields = ("moldau_incremental", "moldau_cascades")
    _capture: Capture | None = None

    @property
    def stop_scope(self) -> str:
        # A stored fatal error keeps the connector stopped until the returned text changes. An error about missing
        # changes tells the user to edit `replica.updates.required` or the include and exclude lists. These settings are
        # part of the text, so that editing them clears the error.
        return f"{super().stop_scope} {self.requires_replica_updates} {self.packed_lists}"

    def start(self, positions: Positions) -> None:
        from moldau.connect.cdc.mysql.capture import Capture  # needs the mysql extra, which `check` has verified

        self._capture = Capture(self)
        self._capture.start(positions.get(self.partition))

    def poll(self, wait_s: float) -> SourceBatch | None:
        assert self._capture is not None
        return self._capture.poll(wait_s)

    def describe_table(self, table: TableId) -> Events | None:
        assert self._capture is not None
        return self._capture.describe_table(table)

    def awaits_snapshot(self, table: TableId) -> bool:
        assert self._capture is not None
        return self._capture.awaits_snapshot(table)

    def interrupt(self) -> None:
        if self._capture is not None:
            self._capture.interrupt()

    def stop(self) -> None:
        if self._capture is not None:
            self._capture.close()


class MariaDbSource(MySqlSource):
    """Debezium's MariaDbConnector. Its records differ from MySqlSource's only in the connector's name."""

    connector_name = "mariadb"
