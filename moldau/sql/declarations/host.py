"""Defines the part of `Database` that the handling of CREATE statements needs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from duckdb import DuckDBPyConnection

from moldau.client.config import Connection
from moldau.serialization.registry_client import RegistryClient
from moldau.sql.catalog import OpenTable
from moldau.sql.limits import Limits
from moldau.sql.run import QueryRun
from moldau.sql.tables import ScannedTable


class Host(Protocol):
    connection: Connection
    duckdb: DuckDBPyConnection
    registry: RegistryClient | None
    limits: Limits

    def add_table(self, name: str, open_table: Callable[[QueryRun], ScannedTable] | None) -> None: ...

    def add_table_function(self, name: str, open_table: OpenTable) -> None: ...
