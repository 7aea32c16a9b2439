"""Turns the records of captured tables and updating views into one document for each row.

This applies to the indices that are copies. `copied_indices.py` says which these are, and removes truncated rows.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

import msgspec
from msgspec import structs

from moldau.connect.columnar.lake_types import Unfit, lake_type
from moldau.connect.columnar.values import plain_json, unfit_json
from moldau.connect.declared_views import NO_VIEW, SinkView
from moldau.connect.json_numbers import NON_FINITE, exact_number, non_finite_text
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.replicas import ReplicaSink
from moldau.connect.runtime.sink.declarations import (
    changed_row,
    is_captured,
    is_truncate,
    row_snapshot,
    unavailable_fields,
)
from moldau.connect.transforms.data import parsed
from moldau.connect.transforms.schemas import SchemaCache
from moldau.connect.web.base import Invalid
from moldau.connect.web.elasticsearch.copied_indices import OWN_FIELD, CopiedIndices
from moldau.connect.web.elasticsearch.documents import Action, Documents, Stamp
from moldau.connect.web.elasticsearch.settings import ElasticsearchSettings
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_marks import find_mark
from moldau.serialization.changes.wrappers import is_table_change, unwrapped_key
from moldau.serialization.retractions import is_retraction

logger = logging.getLogger("moldau.connect")

# A truncate deletes this id, which no document has. It then waits in the queue and is retried like any other record.
_TRUNCATE_ID = "moldau:truncate"
_JSON = msgspec.json.Decoder(float_hook=exact_number)
_REPAIR = "run `moldau connector snapshot NAME TABLE`"


class Copies:
    """Finds and encodes one task's records for copies."""

    def __init__(self, sink: ReplicaSink, settings: ElasticsearchSettings, indices: CopiedIndices) -> None:
        self.indices = indices
        self._sink = sink
        self._settings = settings
        self._documents = Documents(settings, is_copy=True)
        self._keyless = frozenset(settings.keyless_topics)
        self._deletes = settings.nulls_in_copies != "ignore"
        self._types = SchemaCache(lambda schema: lake_type(schema, lambda _path, _schema: True))
        self._lost_values: dict[tuple[str, str], int] = {}  # by index and topic: the snapshot of a row that lacks one
        self._warnings = LogLimiter(logger)

    def look_up(self, records: Sequence[SinkRecord]) -> bool:
        """Ask the cluster about the new indices of a batch, and return whether a record goes to a copy."""
        self.indices.limit_memory()
        return bool(set(filter(None, map(self.index_for, records))))

    def index_for(self, record: SinkRecord) -> str | None:
        """Return the copy that a record goes to, or None. The first record for an index asks the cluster."""
        view = self._view(record)
        if view == NO_VIEW:
            has_rows = is_captured(record) and (record.key is not None or is_truncate(record))
        else:
            has_rows = view.has_row_keys
        # If a transform spreads a topic over several indices, none of them has all changes of a row.
        is_spread = record.original_topic is not None and record.topic != self._route(record.original_topic)
        index = self._index(record.topic) if has_rows and not is_spread else None
        return index if index is not None and self.indices.claim(index) is not None else None

    def index_of_empty(self, topic: str) -> str | None:
        """Return the copy that a captured topic without records has or would get, or None."""
        is_known = self._sink.routes is None or self._sink.routes.is_exact
        index = self._index(self._route(topic)) if is_known else None
        return index if index is not None and self.indices.may_copy(index) else None

    def differences(self) -> str:
        """Describe why a copy is known to differ from its table, or return ""."""
        states = {index: state for index, state in self.indices.states.copy().items() if state is not None}
        for index, state in states.items():
            if state.incomplete is not None:
                return (
                    f"The index {index} may lack rows, because retention has removed records from its topic. Set that "
                    f"topic's retention.ms=-1, and {_REPAIR}."
                )
        for (index, topic), snapshot in self._lost_values.items():
            if index in states and states[index].finished.get(topic, 0) <= snapshot:
                return (
                    f"The index {index} lacks a large value of a row whose key changed. Give the source table REPLICA "
                    f"IDENTITY FULL, and {_REPAIR}."
                )
        return ""

    def encode(self, record: SinkRecord, epoch: int) -> tuple[bytes, Action] | None:
        """Return the bulk lines and the action for a record of a copy, or None if it changes nothing."""
        record = structs.replace(record, value=parsed(record.value))
        if self._view(record) == NO_VIEW:
            return self._captured(record)
        value = None if is_retraction(record.headers) else record.value
        return self._documents.encode(structs.replace(record, key=_row_id(record.key), value=value), 0, epoch)

    def _view(self, record: SinkRecord) -> SinkView:
        return (self._sink.views or {}).get(record.original_topic or record.topic, NO_VIEW)

    def _route(self, topic: str) -> str:
        return topic if self._sink.routes is None else self._sink.routes.route(topic)

    def _index(self, topic: str) -> str | None:
        with suppress(Invalid):  # The record is rejected when it is encoded.
            return None if topic in self._keyless else self._documents.index_of(topic)
        return None

    def _captured(self, record: SinkRecord) -> tuple[bytes, Action] | None:
        """Encode a record of a captured table, with or without Debezium's envelope."""
        stamp = Stamp(record.origin.topic, None, self._finished_snapshot(record))
        is_event = is_table_change(record.value)
        if is_truncate(record):
            return self._documents.captured_row(structs.replace(record, key=_TRUNCATE_ID, value=None), stamp)
        name = _row_id(_key_fields(record.key))
        if record.value is None and self._settings.nulls_in_copies == "fail":
            raise Invalid("its value is null; remove behavior.on.null.values, so that it deletes its document")
        if record.value is None or (is_event and record.value["op"] == "d"):
            deletion = structs.replace(record, key=name, value=None, value_schema=None)
            return self._documents.captured_row(deletion, stamp) if self._deletes else None
        snapshot = row_snapshot(record)
        typed = self._sink.with_types(record)
        unchanged = unavailable_fields(typed)
        if unchanged and is_event and record.value["op"] != "u":
            self._lost_values[self._documents.index_of(record.topic), stamp.topic] = snapshot
        row, schema, unfit = self._row(typed, unchanged, is_event=is_event)
        row[OWN_FIELD] = {"topic": stamp.topic, "snapshot": snapshot}
        if unfit or unchanged or self._settings.write_method == "upsert":  # A merge must clear the earlier text.
            row[OWN_FIELD]["unfit"] = unfit_json(unfit).decode() if unfit else None
        document = structs.replace(record, key=name, value=row, value_schema=schema)
        return self._documents.captured_row(document, stamp._replace(snapshot=snapshot), is_partial=bool(unchanged))

    def _row(
        self, record: SinkRecord, omitted: Sequence[str], *, is_event: bool
    ) -> tuple[dict[str, Any], Schema | None, Unfit]:
        """Return a captured row with readable times and decimals, its schema, and the values that no field can hold."""
        if (given := changed_row(record)) is None:
            raise Invalid("its value is not an object; use a converter that reads objects")
        if OWN_FIELD in given:
            raise Invalid(f"its column {OWN_FIELD} has the name of the sink's own field; rename it with ReplaceField")
        row = {name: value for name, value in given.items() if name not in omitted}
        schema = record.value_schema
        if schema is not None and is_event:
            schema = schema.fields.get("after")
        unfit: Unfit = {}
        if schema is not None:
            schema, convert = self._types.get(schema)
            row = convert(row, unfit) if convert else row
        for name, value in row.items():
            if _is_non_finite(value, schema and schema.fields.get(name)):
                unfit[name] = non_finite_text(float(value))
                row[name] = None
        if unfit:
            self._sink.counts["unfit_values"] += len(unfit)
            message = "%s: an index cannot hold a value of %.200r, so it is in %s.unfit"
            self._warnings.warn(message, self._sink.name, min(unfit), OWN_FIELD)
        return row, schema, unfit

    def _finished_snapshot(self, record: SinkRecord) -> int:
        """Return the snapshot or truncate whose earlier rows a record allows to delete, or 0."""
        mark = find_mark(record.headers)
        topic = record.origin.topic
        if mark is not None and mark.topic == topic and not mark.routed:
            return mark.id if mark.is_finished and self._deletes else 0
        if is_truncate(record):
            self._sink.counts["skipped_truncates"] += 1
            message = "%s keeps the documents of a truncated table, because other tables may share its topic %s"
            self._warnings.warn(message, self._sink.name, topic, key=topic)
        return 0


def _is_non_finite(value: Any, schema: Schema | None) -> bool:
    """Return whether a value is NaN or an infinite number. Capture sends such a decimal as text."""
    if type(value) is str:
        return value in NON_FINITE and schema is not None and schema.type == "decimal"
    if type(value) is Decimal:
        return not value.is_finite()
    return type(value) is float and not math.isfinite(value)


def _key_fields(key: Any) -> Any:
    """Return the fields of a captured key, which StringConverter has left as JSON text."""
    if type(key) is str and key.startswith('{"'):
        with suppress(ValueError, RecursionError):
            return unwrapped_key(_JSON.decode(key))
    return key


def _row_id(key: Any) -> str:
    """Return a row's id: its key if that is one text or integer, and otherwise a JSON list of the key's values."""
    values = list(key.values()) if isinstance(key, dict) else key
    parts = values if isinstance(values, list) else [values]
    if len(parts) == 1 and type(parts[0]) in (str, int) and parts[0] != "":
        return str(parts[0])
    return plain_json(parts).decode()
