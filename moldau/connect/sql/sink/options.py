"""The options of a SQL sink, into which both connectors translate their settings."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from typing import NamedTuple

from moldau.connect.records import Schema


class SettingNames(NamedTuple):
    """How messages name the settings that the two connectors spell differently."""

    table_format: str = "table.name.format"
    pk_mode: str = "pk.mode"
    pk_fields: str = "pk.fields"
    creates: str = "auto.create=true"
    evolves: str = "auto.evolve=true"
    fields: str = "fields.whitelist"


@dataclass(frozen=True)
class SinkOptions:
    table_format: str
    insert_mode: str
    pk_mode: str
    pk_fields: Sequence[str]
    deletes: bool
    truncates: bool
    creates: bool
    evolves: bool
    placeholder: str
    retries: int
    retry_backoff_ms: int
    statement_rows: int
    names: SettingNames = field(default_factory=SettingNames)
    envelopes: str = "apply"  # or store, or auto
    whitelist: Sequence[str] = ()
    is_written: Callable[[str, str], bool] | None = None  # by topic and field; None: all fields
    skips_disabled: bool = False  # whether disabled deletes and truncates are skipped instead of rejected
    topic_dot: str = "."  # what a dot of a topic becomes in the name of a table
    quotes: bool = True  # False: names are folded as the database folds unquoted ones
    zone: tzinfo = UTC  # of timestamps without one
    field_types: Mapping[str, Schema] = field(default_factory=dict)  # they override the records' schemas
    adds_log_columns: bool = False  # whether the fields of log records get columns even without `evolves`
    requires_log_columns: bool = False  # whether a log record with a field that has no column is rejected
    is_new: bool = True  # whether no earlier release has run the sink
    reads_one_topic: bool = False
    replica_mode: str = "auto"  # or always, or never
    skips_bad_records: bool = True
    removes_gone_rows: bool = True  # whether the rows that a snapshot did not find are deleted
    keeps_truncated_rows: bool = False  # the user has turned truncates off, so the table may have more than its source
    removes_older_rows: bool = False  # whether such rows are also deleted from a table that had rows before the sink
    snapshot_wait_records: int = 1_000_000
    copies_keyless: bool = True  # whether captured tables without a key are copied; else skipped
    shares_tables: bool = False  # the user has declared that source tables share their targets
    replaces_nulls: bool = False
    reads_json_strings_header: bool = True
    hides_values: bool = False  # whether errors must not show the values of records
