"""Lets DuckDB read a table that was declared over a topic with CREATE TABLE.

The scan yields all records. For a keyed table, SQL then selects the current rows or all row versions.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum
from functools import partial

import pyarrow as pa

from moldau.client.config import Connection
from moldau.serialization.schema_cache import SchemaCache
from moldau.sql.declarations.records import RowReader
from moldau.sql.filters import TIMESTAMP
from moldau.sql.run import QueryRun
from moldau.sql.tables import Scan, ScannedTable, quoted
from moldau.sql.topics.revisions import REVISION, revisions
from moldau.sql.topics.table import RECORD_COLUMNS, TopicBatch, TopicReader
from moldau.streams.app import App
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.statements import CreateTable
from moldau.streams.sql.topics.captured_columns import current_columns
from moldau.streams.sql.topics.tables import DeclaredTable
from moldau.streams.sql.values.conversions import arrow_type, restored, to_arrow
from moldau.streams.sql.values.scalars import Scalars
from moldau.streams.sql.values.types import field_type

IS_ROW = "moldau:is_row"
POSITION = "moldau:position"
EVENT_TIME = "moldau:event_time"  # a hidden column, in milliseconds

# Selects the current row of each key. Within a partition, the highest offset wins. Across partitions, the latest
# timestamp wins, and then the highest revision.
_CURRENT = """(
    FROM (FROM {} QUALIFY row_number() OVER (PARTITION BY raw_key, _partition ORDER BY _offset DESC) = 1)
    QUALIFY row_number() OVER (PARTITION BY raw_key ORDER BY _timestamp DESC, revision DESC, _partition DESC) = 1
        AND is_row
)"""
# Selects all row versions. Each version gets the same time as in the table lookup of a stream program; see
# `put_in_log_order` and `put_as_newest`.
_VERSIONS = """(
    SELECT * REPLACE ({replaced})
    FROM (SELECT *, {own_time} AS own_time FROM {{}})
    WINDOW log AS (PARTITION BY raw_key, _partition ORDER BY _offset),
        later AS (log ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING)
    QUALIFY {is_kept}
)"""
_NEWEST_ROW = "max(own_time) FILTER (is_row) OVER log"
_NEXT_ROW = "first_value(CASE WHEN is_row THEN own_time END IGNORE NULLS) OVER later"


class Form(StrEnum):
    """Selects what a scan of a declared table returns: declared columns, all columns, or all row versions.

    VERSIONS adds the columns IS_ROW and POSITION. It returns a deletion as a row that has only a key and a time.
    """

    DECLARED = "declared"
    WITH_HIDDEN = "with_hidden"
    VERSIONS = "versions"


class StoredTable:
    """A declared table that DuckDB reads from a topic. An invalid declaration raises SqlError."""

    def __init__(
        self, statement: CreateTable, scalars: Scalars, schemas: SchemaCache | None, connection: Connection
    ) -> None:
        """Validate a CREATE TABLE statement, and plan how queries read the table's rows from its topic."""
        app = App("query")
        self.name = statement.name
        captured = partial(current_columns, connection)
        self.declared = table = DeclaredTable(statement, app, scalars, schemas, captured=captured)
        table.rows.decoded = set(table.rows.columns)  # later queries may use any column
        # Add a dummy sink, which never runs. Without a sink, the plan would leave out the table's source.
        table.stream(table.time_column).to("rows")
        self._plan = app.plan()
        self._schemas = schemas
        self._scanned = {
            column: f"column_{index}" for index, column in enumerate({**table.columns, **table.computed.fields})
        }
        if self._plan.uses_registry and schemas is None:
            raise SqlError(f"the format of {self.name} needs a schema registry: set MOLDAU_REGISTRY", statement.start)

    def open(self, run: QueryRun, form: Form = Form.DECLARED) -> ScannedTable:
        """Return the Arrow schema and scan function with which a query reads this declared table."""
        table = self.declared
        fields = [(name, arrow_type(field_type(table.type_of(column)))) for column, name in self._scanned.items()]
        schema = pa.schema([*fields, *RECORD_COLUMNS, REVISION, ("raw_key", pa.large_binary()), ("is_row", pa.bool_())])
        count = run.topic(table.options["topic"]).offset_count
        return ScannedTable(schema, partial(self._scan, run), self._select(form), rows=count)

    def _scan(self, run: QueryRun, scan: Scan) -> Iterator[pa.Table]:
        """Read the table's topic, and yield the requested columns as Arrow tables."""
        table = self.declared
        fields = {name: column for column, name in self._scanned.items() if name in scan.columns}
        reader = RowReader(run, table, self._plan, self._schemas)
        topic = TopicReader(run, table.options["topic"], None)
        for partition, records, values in reader.read([*fields.values()], None if table.primary_key else scan.filter):
            batch = TopicBatch(topic, partition, records)
            arrays = {name: to_arrow(values[field]) for name, field in fields.items()}
            yield pa.table(
                {name: arrays[name] if name in fields else _of_records(batch, name) for name in scan.columns}
            )

    def _select(self, form: Form) -> str:
        """Return the SELECT that turns scanned records into the table's rows. `{}` stands for the scan."""
        table = self.declared
        values = {column: restored(self._scanned[column], kind) for column, kind in table.columns.items()}
        if form is not Form.DECLARED:
            values |= {name: self._scanned.get(name, name) for name in table.hidden_columns}
            values[EVENT_TIME] = f"{self._field_micros} // 1000" if table.time_column else f"epoch_ms({TIMESTAMP})"
        rows = _CURRENT if table.primary_key else "{}"
        if form is Form.VERSIONS:
            rows = self._versions()
            values |= {IS_ROW: "is_row", POSITION: "[_partition, _offset]"}
        return f"SELECT {', '.join(f'{value} AS {quoted(name)}' for name, value in values.items())} FROM {rows}"

    def _versions(self) -> str:
        """Return the subquery that turns a keyed table's records into timed row versions and deletions."""
        table = self.declared
        keys = (self._scanned[column] for column in table.primary_key)
        replaced = {name: f"any_value({name}) OVER (PARTITION BY raw_key)" for name in keys}
        own_time = "epoch_us(_timestamp)"
        is_kept = "count(*) OVER log > 0"
        if table.time_column:
            own_time = f"coalesce({self._field_micros}, {own_time})"
            time = f"greatest(own_time, {_NEWEST_ROW})"
            is_kept = (
                f"is_row OR NOT coalesce({_NEXT_ROW} < {time} AND {_NEXT_ROW} >= coalesce({_NEWEST_ROW}, 0), false)"
            )
            name = self._scanned[table.time_column]
            of_deletion = f"{time} // 1000" if self._has_epoch_time else f"make_timestamptz({time})"
            replaced.setdefault(name, f"CASE WHEN is_row THEN {name} ELSE {of_deletion} END")
        elif "changes" in table.options:
            is_kept = "coalesce(own_time <= min(own_time) OVER later, true)"
        columns = ", ".join(f"{value} AS {name}" for name, value in replaced.items())
        return _VERSIONS.format(replaced=columns, own_time=own_time, is_kept=is_kept)

    @property
    def _has_epoch_time(self) -> bool:
        """Whether the time column is an integer of epoch milliseconds, rather than a timestamp."""
        return field_type(self.declared.type_of(self.declared.time_column or "")) is FieldType.INT

    @property
    def _field_micros(self) -> str:
        """The SQL expression for the time column in epoch microseconds."""
        name = self._scanned[self.declared.time_column or ""]
        return f"{name} * 1000" if self._has_epoch_time else f"epoch_us({name})"


def _of_records(batch: TopicBatch, name: str) -> pa.Array:
    """Return a column that comes from the records themselves, such as the raw key or the offset."""
    if name == "raw_key":
        return to_arrow(batch.records.keys)
    if name == "is_row":
        return pa.array([value is not None for value in batch.records.values])
    return revisions(batch) if name == REVISION.name else batch.fixed(name)
