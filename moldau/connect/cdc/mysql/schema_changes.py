"""Builds Debezium's schema change records, which `include.schema.changes` writes for DDL statements."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from moldau.connect.cdc.mysql import columns
from moldau.connect.cdc.mysql.columns import Column, Table
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.tables import source_schema
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.schemas import BOOLEAN, INT32, INT64, STRING, connector_struct, optional
from moldau.connect.records import Schema, SourceRecord

# The code in java.sql.Types for each MySQL type. Unlisted types get 1111, which is OTHER.
_JDBC_TYPES = {
    **dict.fromkeys(columns.TEXTS, 12),
    **dict.fromkeys(columns.BINARIES, 2004),
    **dict.fromkeys(("char", "enum", "set"), 1),
    **dict.fromkeys(("mediumint", "int", "year"), 4),
    "tinyint": -6, "smallint": 5, "bigint": -5, "float": 6, "double": 8, "decimal": 3, "bit": -7, "binary": -2,
    "varbinary": -3, "date": 91, "time": 92, "datetime": 93, "timestamp": 2014,
}  # fmt: skip


_TEXT = optional(STRING)
_NUMBER = optional(INT32)
_FLAG = optional(BOOLEAN)
_TEXTS = Schema("array", optional=True, items=STRING)
_COLUMN = connector_struct(
    "schema.Column",
    name=STRING,
    jdbcType=INT32,
    nativeType=_NUMBER,
    typeName=STRING,
    typeExpression=_TEXT,
    charsetName=_TEXT,
    length=_NUMBER,
    scale=_NUMBER,
    position=INT32,
    optional=_FLAG,
    autoIncremented=_FLAG,
    generated=_FLAG,
    comment=_TEXT,
    defaultValueExpression=_TEXT,
    enumValues=_TEXTS,
)
_TABLE = connector_struct(
    "schema.Table",
    defaultCharsetName=_TEXT,
    primaryKeyColumnNames=_TEXTS,
    columns=Schema("array", items=_COLUMN),
    comment=_TEXT,
)
_CHANGES = Schema("array", items=connector_struct("schema.Change", type=STRING, id=STRING, table=optional(_TABLE)))


def schema_change(
    settings: BinlogSettings, source: Mapping[str, Any], ddl: str, kind: str, table: TableId, after: Table | None
) -> SourceRecord:
    """Return the schema change record for a DDL statement. `after` is the resulting table, or None if unknown."""
    change = {"type": kind, "id": f'"{table.namespace}"."{table.name}"', "table": after and _table(after)}
    value = {
        "source": source,
        "ts_ms": time.time_ns() // 1_000_000,
        "databaseName": table.namespace,
        "schemaName": None,
        "ddl": ddl,
        "tableChanges": [change] if table.name else [],
    }
    value_schema = connector_struct(
        f"{settings.connector_name}.SchemaChangeValue",
        source=source_schema(settings),
        ts_ms=INT64,
        databaseName=_TEXT,
        schemaName=_TEXT,
        ddl=_TEXT,
        tableChanges=_CHANGES,
    )
    key_schema = connector_struct(f"{settings.connector_name}.SchemaChangeKey", databaseName=STRING)
    key = {"databaseName": table.namespace}
    return SourceRecord(settings.prefix, value, key, None, settings.headers, value_schema, key_schema, partition=0)


def _table(table: Table) -> dict[str, Any]:
    """Describe a table for a Debezium schema change event."""
    return {
        "defaultCharsetName": table.charset,
        "primaryKeyColumnNames": list(table.key),
        "columns": [_column(column, position) for position, column in enumerate(table.columns, 1)],
        "comment": None,
    }


def _column(column: Column, position: int) -> dict[str, Any]:
    """Describe a column in the format of Debezium's schema change records."""
    length = column.length
    default = column.default_text
    if column.members:
        length = 1 if column.type == "enum" else 2 * len(column.members) - 1
    return {
        "name": column.name,
        "jdbcType": _JDBC_TYPES.get(column.type, 1111),
        "nativeType": None,
        "typeName": column.type_name,
        "typeExpression": column.type_name,
        "charsetName": column.charset,
        "length": length,
        "scale": column.scale,
        "position": position,
        "optional": column.nullable,
        "autoIncremented": column.auto_increment,
        "generated": column.generated or column.auto_increment,
        "comment": None,
        "defaultValueExpression": default[2:-1] if default and column.type == "bit" else default,
        "enumValues": ["'" + member.replace("'", "''") + "'" for member in column.members] or None,
    }
