"""Encodes changes as Moldau's PostgreSQL capture does by default, for tables with REPLICA IDENTITY FULL."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

import polars as pl

from moldau.core.protocol.batch import Record, build_batch

BEGIN_MS = 1_798_000_000_000
_CONTEXT = {
    "connectorLogicalName": b"shop",
    "taskId": b"0",
    "connectorName": b"postgresql",
    "runId": b"6f1c1c0e-5b0a-4d53-9a41-0c7e2f6d8b17",
}
_HEADER_TYPES = {
    "BIGINT": "int64?",
    "VARCHAR": "string?",
    "BOOLEAN": "boolean?",
    "UUID": "Uuid?",
    "DATE": "Date?",
    "TIMESTAMP": "MicroTimestamp?",
    "DECIMAL(15,2)": {"type": "decimal?", "scale": 2, "parameters": {"connect.decimal.precision": "15"}},
}
_ENVELOPE = (
    '{{"before":{before},"after":{after},"source":{{"version":"3.7.0.Final","connector":"postgresql","name":"shop",'
    r'"ts_ms":{ms},"snapshot":"{snapshot}","db":"shop","sequence":"[\"{commit}\",\"{lsn}\"]","ts_us":{us},'
    '"ts_ns":{us}000,"schema":"public","table":"{table}","txId":{xid},"lsn":{lsn},"xmin":null,"origin":null,'
    '"origin_lsn":null}},"transaction":null,"op":"{op}","ts_ms":{ms},"ts_us":{us},"ts_ns":{us}417}}'
)


class Table(NamedTuple):
    """The name of a table and its topic, the SQL type of each column, and the columns of the primary key."""

    name: str
    columns: dict[str, str]
    key: list[str]


def batches(
    table: Table, changes: pl.DataFrame, before: pl.DataFrame, after: pl.DataFrame, side: str, batch_bytes: int
) -> list[bytes]:
    """Return the record batches for a side. `before` and `after` have one row for each row of `changes`."""
    if side == "peer":  # Pathway's reader of change events rejects null, even in an optional column.
        before, after = (rows.fill_null(strategy="zero") for rows in (before, after))
    op = pl.col("op")
    step = pl.col("step")
    events = changes.with_columns(
        key=_json_objects(after.select(table.key)),
        before=pl.when(op.is_in(["u", "d"])).then(_json_objects(before)).otherwise(pl.lit("null")),
        after=pl.when(op != "d").then(_json_objects(after)).otherwise(pl.lit("null")),
        ms=BEGIN_MS + step * 7 // 1000,
        us=BEGIN_MS * 1000 + step * 7,
        snapshot=op == "r",
        commit=30_000_000 + step * 184,
        lsn=30_000_048 + step * 184,
        xid=700 + step,
        table=pl.lit(table.name),
    ).select("ms", "op", "key", value=pl.format(_ENVELOPE))
    headers = _headers(table) if side == "moldau" else ()
    if side == "peer":  # Pathway requires the wrapper, but reads no schema.
        events = events.with_columns(pl.format('{{"payload":{}}}', column).alias(column) for column in ("key", "value"))

    def records(part: pl.DataFrame) -> Iterator[tuple[int, bytes, bytes | None]]:
        for ms, operation, key, value in part.iter_rows():
            yield ms, key.encode(), value.encode()
            if operation == "d" and side == "moldau":
                yield ms, key.encode(), None

    record_bytes = events["value"].str.len_bytes().max() + sum(len(name) + len(value) for name, value in headers)
    return [
        build_batch([Record(at, *record, headers) for at, record in enumerate(records(part))], compression="lz4")
        for part in events.iter_slices(max(1, batch_bytes // record_bytes))
    ]


def _json_objects(rows: pl.DataFrame) -> pl.Series:
    """Return each row as JSON, with numbers for decimals, dates and times. The generated text needs no escapes."""
    rows = rows.with_columns(pl.selectors.temporal().to_physical())
    fields = (
        f'"{name}":' + pl.format('"{}"' if kind == pl.String else "{}", name).fill_null("null")
        for name, kind in rows.schema.items()
    )
    return rows.select("{" + pl.concat_str(fields, separator=",") + "}").to_series()


def _headers(table: Table) -> tuple[tuple[str, bytes], ...]:
    row = {column: _HEADER_TYPES[kind] for column, kind in table.columns.items()}
    key = {column: row[column].removesuffix("?") for column in table.key}
    types = {
        "key": {"type": "struct", "name": f"shop.public.{table.name}.Key", "fields": key},
        "value": {"envelope": f"shop.public.{table.name}", "source": "postgresql", "row": row | key},
    }
    context = ((f"__debezium.context.{name}", value) for name, value in _CONTEXT.items())
    return (*context, ("moldau.types", json.dumps(types, separators=(",", ":")).encode()))
