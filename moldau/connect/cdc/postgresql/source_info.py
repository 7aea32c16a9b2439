"""Builds the `source` block of PostgreSQL's change events."""

from __future__ import annotations

from typing import Any, NamedTuple

from moldau.connect.cdc.events import source_block
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.schemas import INT64, STRING, optional, source_schema

SOURCE = source_schema(
    "postgresql",
    {
        "schema": STRING,
        "table": STRING,
        **dict.fromkeys(("txId", "lsn", "xmin"), optional(INT64)),
        "origin": optional(STRING),
        "origin_lsn": optional(INT64),
    },
)


class Provenance(NamedTuple):
    """The fields of the `source` block that all records of a transaction or snapshot share."""

    time_us: int
    xid: int | None
    previous_commit: int | None = None
    snapshot: str = "false"
    origin: tuple[str, int] | None = None


def source_info(settings: PostgresSettings, table: TableId, of: Provenance, lsn: int | None) -> dict[str, Any]:
    """Return the `source` block of a change event."""
    previous, current = ("null" if number is None else f'"{number}"' for number in (of.previous_commit, lsn))
    origin, origin_lsn = of.origin or (None, None)
    return source_block(settings, settings.database, of.time_us, of.snapshot) | {
        "sequence": f"[{previous},{current}]",
        "schema": table.namespace,
        "table": table.name,
        "txId": of.xid,
        "lsn": lsn,
        "xmin": None,
        "origin": origin,
        "origin_lsn": origin_lsn,
    }
