"""The common options of JdbcSink and DebeziumJdbcSink. Each connector translates its settings into them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from typing import NamedTuple

from moldau.connect.declared_views import NO_VIEW, SinkView
from moldau.connect.records import Schema, SinkRecord


class SettingNames(NamedTuple):
    """The names of settings for error messages. They differ between JdbcSink and DebeziumJdbcSink."""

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
    envelopes: str = "apply"  # how change events are handled: apply, store or auto
    # Whether a record may be stored as a row if only its shape makes it a change event. See `audit_rows`.
    stores_audit_rows: bool = True
    whitelist: Sequence[str] = ()
    listed_fields: Collection[str] = ()  # the names in `fields.whitelist` or `field.include.list`, for any topic
    # Takes a topic and a field name, and returns whether to write the field. If None, all fields are written.
    is_written: Callable[[str, str], bool] | None = None
    # If deletes or truncates are turned off, this decides whether such events are skipped or rejected.
    skips_disabled: bool = False
    topic_dot: str = "."  # the text that replaces each dot when a topic name becomes a table name
    quotes: bool = True  # if False, names get the case that the database gives to unquoted names
    zone: tzinfo = UTC  # the time zone for timestamps that have none
    # Schemas by field name. They override the schemas in the records.
    field_types: Mapping[str, Schema] = field(default_factory=dict)
    # Whether columns are added for the fields of log records even if schema evolution is off.
    adds_log_columns: bool = False
    requires_log_columns: bool = False  # whether a log record with a field that has no column is rejected
    is_new: bool = True  # False if the sink was upgraded from an earlier release
    reads_one_topic: bool = False
    replica_mode: str = "auto"  # when foreign key checks are turned off: auto, always or never
    skips_bad_records: bool = True
    removes_gone_rows: bool = True  # whether rows that are missing from a new snapshot are deleted
    # Whether the user explicitly disabled truncates. The table may then have rows that its source no longer has.
    keeps_truncated_rows: bool = False
    # Whether `removes_gone_rows` also applies to a table that already had rows when the sink first wrote to it.
    removes_older_rows: bool = False
    snapshot_wait_records: int = 1_000_000
    copies_keyless: bool = True  # whether captured tables without a key are copied rather than skipped
    shares_tables: bool = False  # whether the user allows several source tables to write to one target table
    is_strict: bool = False  # whether `moldau.copies.strict` is set
    # Takes the name of a wrong copy, and returns the command that reads its source table again.
    repair_command: Callable[[str], str] | None = None
    replaces_nulls: bool = False
    reads_json_strings_header: bool = True
    hides_values: bool = False  # whether errors must not show the values of records
    marks_revisions: bool = False  # whether the corrections of a stream program have marks, and are appended as rows
    applies_revisions: bool = False  # whether it replaces rows, and has `moldau.revisions=apply`
    applies_retractions: bool = False  # whether a retraction deletes its row even if `deletes` is false
    omits_in_events: bool = False  # whether placeholders are removed from change events that are stored whole
    skips_tombstones: bool = False  # whether a history ignores tombstones instead of rejecting them
    follows_views: bool = False  # whether a view's table is altered for the view's types and keys
    given: Collection[str] = ()  # the options that a setting has chosen, among those that `topic_modes` may change
    views: Mapping[str, SinkView] = field(default_factory=dict)  # by topic; the worker updates it between batches

    @property
    def replaces_rows(self) -> bool:
        """Whether a record replaces the row with its key, even if its other fields or its offset differ."""
        has_key = self.pk_mode == "record_key" or (self.pk_mode == "record_value" and bool(self.pk_fields))
        return has_key and self.insert_mode != "insert"

    @property
    def keeps_null_groups(self) -> bool:
        """Whether a view's row is stored even if its key has a NULL."""
        return self.follows_views and self.insert_mode == "upsert" and self.pk_mode == "record_key"

    @property
    def appends_records(self) -> bool:
        """Whether each record adds a row, even if it has no key."""
        return self.pk_mode in ("none", "kafka") and self.insert_mode != "update"

    @property
    def deletes_retracted(self) -> bool:
        """Whether a retraction can delete a row."""
        return (self.deletes or self.applies_retractions) and not self.marks_revisions

    def view_of(self, record: SinkRecord) -> SinkView:
        """Return the view that a record comes from, or NO_VIEW."""
        return self.views.get(record.original_topic or record.topic, NO_VIEW)
