"""The JdbcSink connector: writes records as rows, and their offsets in the same transaction.

A batch gives the same tables as its records applied one by one, and the same records are rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import groupby
from operator import attrgetter
from typing import Any

import sqlalchemy as sa

from moldau.connect.connector import BadRecords, SinkConnector
from moldau.connect.records import Offsets, RowRecords, Schema, SinkRecord, TopicPartition
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.settings import BadSettings, Secret, Setting
from moldau.connect.sql.address import parse_address
from moldau.connect.sql.database import Database, SqlTable, TableName
from moldau.connect.sql.drivers import connect
from moldau.connect.sql.jdbc_settings import JdbcSinkSettings
from moldau.connect.sql.sink import debezium_types, statement_groups
from moldau.connect.sql.sink.offsets_table import SinkOffsetsTable
from moldau.connect.sql.sink.statement_groups import RowChange
from moldau.connect.sql.values import column_type

_KAFKA_COLUMNS = ("__connect_topic", "__connect_partition", "__connect_offset")
_TOPIC = "${topic}"
_PLACE, _OFFSET = attrgetter("topic", "partition"), attrgetter("offset")

_Rows = Sequence[tuple[Any, ...]]


class UnusableTable(ConnectorTaskFailed):
    """No record can be written to a table. It is not the records' fault, so errors.tolerance does not apply."""


class SqlSink(JdbcSinkSettings, SinkConnector):
    """Writes records into tables of PostgreSQL or SQLite."""

    url = Setting("connection.url", str, doc="The database: jdbc:postgresql://HOST/DATABASE or jdbc:sqlite:PATH.")
    user = Setting("connection.user", str, None, doc="The user who logs in.")
    password = Setting("connection.password", Secret, None, doc="The user's password.")
    table_format = Setting("table.name.format", str, _TOPIC, doc="The table, or SCHEMA.TABLE; ${topic} is the topic.")
    insert_mode = Setting(
        "insert.mode", str, "insert", allowed=("insert", "upsert"), doc="upsert updates the row with the same key."
    )
    pk_mode = Setting(
        "pk.mode",
        str,
        "none",
        allowed=("none", "kafka", "record_key", "record_value"),
        doc="Where the columns of the primary key come from.",
    )
    pk_fields = Setting(
        "pk.fields", list[str], [], doc="The columns of the primary key; by default, all of its fields."
    )
    whitelist = Setting("fields.whitelist", list[str], [], doc="The fields of the value to write; by default, all.")
    deletes = Setting("delete.enabled", bool, False, doc="Whether a record without value deletes the row of its key.")
    auto_create = Setting("auto.create", bool, False, doc="Whether to create a missing table.")
    auto_evolve = Setting("auto.evolve", bool, False, doc="Whether to add columns for fields without one.")
    exact_numbers = True
    stores_offsets = True
    _database: Database | None = None
    _has_altered = False  # whether a table was created or widened since `_tables` was last cleared
    _unfinished: ExitStack | None = None  # the transaction whose rows are sent but not yet committed

    def check(self) -> None:
        problems: dict[str, str] = {}
        try:
            parse_address(self.url, self.user, self.password)
        except ValueError as error:
            problems["connection.url"] = str(error)
        if self.insert_mode == "upsert" and self.pk_mode == "none":
            problems["pk.mode"] = "insert.mode=upsert needs a key: kafka, record_key or record_value"
        if self.deletes and self.pk_mode != "record_key":
            problems["delete.enabled"] = "it needs pk.mode=record_key: a record without value has only its key"
        if self.pk_mode == "kafka" and len(self.pk_fields) not in (0, 3):
            problems["pk.fields"] = "for pk.mode=kafka, three names: of the topic, the partition and the offset"
        if "${" in self.table_format.replace(_TOPIC, ""):
            problems["table.name.format"] = "the only supported placeholder is ${topic}"
        if problems:
            raise BadSettings(problems)

    def start(self) -> None:
        self._warn_of_unused_settings()
        self._database = connect(parse_address(self.url, self.user, self.password), writes=True, once=self.once)
        self.takes_rows = self.pk_mode == "none" and not self.whitelist  # the values are the rows
        self._tables: dict[TableName, SqlTable] = {}
        self._offsets = SinkOffsetsTable(self._database, self.name)

    def interrupt(self) -> None:
        if self._database is not None:
            self._database.interrupt()

    def stop(self) -> None:
        if self._unfinished is not None:
            error = InterruptedError("the sink is stopping")
            self._unfinished.__exit__(type(error), error, None)
        if self._database is not None:
            self._database.close()

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        return self._offsets.open(partitions, self.topic_ids)

    def change_offsets(self, offsets: Mapping[TopicPartition, int | None] | None) -> None:
        self._offsets.change(offsets)

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        for place in partitions:
            self._offsets.known.pop(place, None)

    def put(self, records: Sequence[SinkRecord]) -> None:
        self.begin_put(records)()

    def begin_put(self, records: Sequence[SinkRecord]) -> Callable[[], None]:
        if not records:
            return lambda: None
        after = _after(records)
        with self._as_bad_records(records), ExitStack() as transaction:
            transaction.enter_context(self._db.transaction())
            self._offsets.move(after)
            self._write(records)
            self._unfinished = transaction.pop_all()

        def finish() -> None:
            unfinished, self._unfinished = self._unfinished, None
            if unfinished is not None:
                with self._as_bad_records(records):
                    try:
                        unfinished.close()
                    except sa.exc.DBAPIError as error:  # SQLAlchemy commits, and wraps the driver's error
                        raise error.orig or error from None
                self._offsets.known.update(after)

        if not self._db.inserts_asynchronously:
            finish()
        return finish

    @contextmanager
    def _as_bad_records(self, records: Sequence[SinkRecord]) -> Iterator[None]:
        """Turn the database's rejection of these records into BadRecords."""
        try:
            yield
        except self._db.data_errors as error:
            self._tables.clear()  # any DDL was rolled back
            reasons = self._rejected(records)
            if not reasons:
                raise
            raise BadRecords(reasons) from error
        except BaseException:
            self._tables.clear()
            raise

    @property
    def _db(self) -> Database:
        assert self._database is not None, "start comes first"
        return self._database

    def _rejected(self, records: Sequence[SinkRecord]) -> dict[int, str]:
        """Why individual records are rejected, each tried after those before it. All is rolled back."""
        # Most records are good, so bisect first.
        everything = range(len(records))
        return self._bisect(records, [everything]) or self._bisect(records, _single(everything))

    def _bisect(self, records: Sequence[SinkRecord], parts: Sequence[range]) -> dict[int, str]:
        """Write ranges of the records, bisecting those that are rejected."""
        reasons: dict[int, str] = {}
        left = list(reversed(parts))
        has_altered = self._has_altered = False
        with self._db.transaction(), self._db.connection.begin_nested() as trial:
            while left:
                part = left.pop()
                try:
                    with self._db.savepoint():
                        self._write(records[part.start : part.stop])
                        self._db.finish()
                except self._db.data_errors as error:
                    if self._has_altered:  # that is rolled back; looking a table up costs more than the attempt
                        self._tables.clear()
                        self._has_altered, has_altered = False, True
                    if len(part) == 1:
                        reasons[part.start] = str(error).partition("\n")[0]
                        if not self.skips_bad_records:
                            break
                    else:
                        middle = len(part) // 2
                        left += [part[middle:], part[:middle]]
            trial.rollback()
        if has_altered or self._has_altered:
            self._tables.clear()
        return reasons

    def _write(self, records: Sequence[SinkRecord]) -> None:
        if isinstance(records, RowRecords):
            self._write_rows(records)
            return
        for topic, of_topic in groupby(records, attrgetter("topic")):
            self._write_table(self._table_name(topic), list(of_topic))

    def _table_name(self, topic: str) -> TableName:
        # A dot in the topic's name is part of the table's name.
        schema, _, table = self.table_format.rpartition(".") if self._db.has_schemas else ("", "", self.table_format)
        return TableName(schema.replace(_TOPIC, topic) or None, table.replace(_TOPIC, topic))

    def _write_rows(self, records: RowRecords) -> None:
        name, (fields, rows) = self._table_name(records.topic), records.rows
        table = self._tables.get(name)
        if table is None or None in map(table.column, fields):
            table = self._fitted(name, [dict(zip(fields, row, strict=True)) for row in rows], (), ())
        self._write_alike(table, fields, rows)

    def _write_table(self, name: TableName, records: Sequence[SinkRecord]) -> None:
        changes = list(map(self._change, records))
        if len({frozenset(fields) for fields in {tuple(change.key) for change in changes}}) > 1:
            raise BadSettings(
                {"pk.fields": f"the keys of records for {name} have different fields: list the fields to use"}
            )
        keys = tuple(changes[0].key)
        written = [change.key if change.fields is None else change.fields for change in changes]
        table = self._fitted(name, written, keys, records)
        changes = self._with_named_types(table, changes, records)
        is_keyed = self.insert_mode == "upsert" or self.deletes
        key_columns = [table.column(key) or key for key in keys] if is_keyed else []
        groups = statement_groups.runs(changes)
        if len(groups) > 1 and table.traits.is_independent(key_columns):
            identities = table.identities(*self._keys(table, keys, changes)) if is_keyed else None
            groups = statement_groups.by_key(changes, identities)
        for group in groups:
            if group[0].fields is None:
                self._db.delete(table, *self._keys(table, keys, group))
            else:
                rows = [tuple(change.fields.values()) for change in group if change.fields is not None]
                self._write_alike(table, tuple(group[0].fields), rows, key_columns)

    def _keys(self, table: SqlTable, keys: Sequence[str], changes: Sequence[RowChange]) -> tuple[list[str], _Rows]:
        return self._columns(table, keys, [tuple(map(change.key.__getitem__, keys)) for change in changes])

    def _with_named_types(
        self, table: SqlTable, changes: list[RowChange], records: Sequence[SinkRecord]
    ) -> list[RowChange]:
        """The changes with the values of Debezium's types in the form that their columns read."""
        known: dict[tuple[int, int], dict[str, Schema]] = {}
        for index, record in enumerate(records):
            if record.value_schema is None and record.key_schema is None:
                continue
            schemas = (id(record.value_schema), id(record.key_schema))
            if schemas not in known:
                found = {} if record.value_schema is None else dict(record.value_schema.fields)
                if self.pk_mode == "record_key" and record.key_schema is not None:
                    of_key = record.key_schema
                    found |= {field: of_key.fields.get(field, of_key) for field in changes[index].key}
                known[schemas] = {field: each for field, each in found.items() if debezium_types.is_debezium_type(each)}
            if named := known[schemas]:
                fields, key = changes[index]
                changes[index] = RowChange(
                    fields and _for_columns(table, named, fields), _for_columns(table, named, key)
                )
        return changes

    def _change(self, record: SinkRecord) -> RowChange:
        key = self._key(record)
        if record.value is None:
            if not self.deletes:
                raise ValueError("it has no value; with delete.enabled=true it would delete the row of its key")
            return RowChange(None, key)
        if not isinstance(record.value, dict):
            raise ValueError("its value has no fields; is value.converter the one that wrote it?")
        fields = record.value
        if self.whitelist:
            fields = {name: value for name, value in fields.items() if name in self.whitelist}
        if self.pk_mode in ("kafka", "record_key"):
            fields = {**fields, **key}
        return RowChange(fields, key)

    def _key(self, record: SinkRecord) -> Mapping[str, Any]:
        if self.pk_mode == "none":
            return {}
        if self.pk_mode == "kafka":
            names = self.pk_fields or _KAFKA_COLUMNS
            return dict(zip(names, (record.topic, record.partition, record.offset), strict=True))
        part = record.key if self.pk_mode == "record_key" else record.value
        if part is None:
            raise ValueError(
                f"it has no {self.pk_mode.removeprefix('record_')}, from which pk.mode takes the primary key"
            )
        if not isinstance(part, dict):
            if self.pk_mode == "record_value":
                raise ValueError("its value has no fields; is value.converter the one that wrote it?")
            if len(self.pk_fields) != 1:
                raise ValueError("its key is a single value: pk.fields must name the one column for it")
            return {self.pk_fields[0]: part}
        names = self.pk_fields or list(part)
        if missing := [name for name in names if part.get(name) is None]:
            raise ValueError(
                f"its {self.pk_mode.removeprefix('record_')} has no {missing[0]}, which is in the primary key"
            )
        return {name: part[name] for name in names}

    def _fitted(
        self, name: TableName, rows: Sequence[Mapping[str, Any]], keys: Sequence[str], records: Sequence[SinkRecord]
    ) -> SqlTable:
        """The table, with a column for each field."""
        table = self._tables.get(name) or self._find(name)
        fields = dict.fromkeys(field for shape in dict.fromkeys(map(tuple, rows)) for field in shape)
        missing = [field for field in fields if table is None or table.column(field) is None]
        if table is None or missing:
            types = dict(_types(missing, rows, records))
            if table is not None and types and self.auto_evolve:  # another task may have added them
                table = self._find(name) or table
                types = {field: each for field, each in types.items() if table.column(field) is None}
            if table is None:
                if not self.auto_create:
                    raise UnusableTable(f"the table {name} does not exist: create it, or set auto.create=true")
                if not types:
                    raise ValueError(f"it has only nulls, so the column types of table {name} cannot be inferred")
                self._has_altered = True
                self._db.create(name, types, keys)
            elif types:
                if not self.auto_evolve:
                    raise ValueError(
                        f"the table {name} has no column {next(iter(types))}: add it, or set auto.evolve=true"
                    )
                self._has_altered = True
                self._db.add_columns(name, types)
            if table is None or types:
                table = self._db.find(name)
                assert table is not None
        self._tables[name] = table
        return table

    def _find(self, name: TableName) -> SqlTable | None:
        try:
            self._db.quote(name)
        except ValueError as error:
            raise UnusableTable(f"{error}: set table.name.format") from None
        table = self._db.find(name)
        if table is not None:
            self._tables[name] = table
        return table

    def _write_alike(self, table: SqlTable, fields: Sequence[str], rows: _Rows, keys: Sequence[str] = ()) -> None:
        columns, values = self._columns(table, fields, rows)
        if not columns:
            self._db.insert_defaults(table, len(rows))
        elif self.insert_mode == "upsert":
            self._db.upsert(table, columns, keys, values)
        else:
            self._db.insert(table, columns, values)

    def _columns(self, table: SqlTable, fields: Sequence[str], rows: _Rows) -> tuple[list[str], _Rows]:
        """The columns for these fields, and the rows with values that fit them."""
        columns: dict[str, Sequence[Any]] = {}
        as_it_is = True
        for field, values in zip(fields, zip(*rows, strict=True), strict=True):
            column = table.column(field)
            if column is None:
                as_it_is = False
                continue  # null in all records so far, so its type is unknown
            if column in columns:
                raise ValueError(f"two of its fields map to the column {column}")
            try:
                columns[column] = self._db.fitted(table, column, values)
            except ValueError as error:
                raise ValueError(f"{field}: {error}") from None
            as_it_is = as_it_is and columns[column] is values
        return list(columns), rows if as_it_is else list(zip(*columns.values(), strict=True))


def _for_columns(table: SqlTable, named: Mapping[str, Schema], fields: Mapping[str, Any]) -> Mapping[str, Any]:
    found = dict(fields)
    for field, schema in named.items():
        if field in found and (column := table.column(field)) is not None:
            found[field] = debezium_types.for_column(schema, found[field], table.columns[column])
    return found


def _after(records: Sequence[SinkRecord]) -> Offsets:
    if isinstance(records, RowRecords):
        return records.after
    last = dict(zip(map(_PLACE, records), map(_OFFSET, records), strict=True))
    return {TopicPartition(*place): offset + 1 for place, offset in last.items()}


def _single(indexes: Iterable[int]) -> list[range]:
    return [range(index, index + 1) for index in indexes]


def _types(
    fields: Iterable[str], rows: Sequence[Mapping[str, Any]], records: Sequence[SinkRecord]
) -> Iterable[tuple[str, sa.types.TypeEngine[Any]]]:
    """The types of new columns, from schemas or values. A field that is null everywhere gets none yet."""
    for field in fields:
        schema = next(filter(None, (_schema(record, field) for record in records)), None)
        found = column_type(schema, [row.get(field) for row in rows])
        if found is not None:
            yield field, found


def _schema(record: SinkRecord, field: str) -> Schema | None:
    schemas = (record.value_schema, record.key_schema)
    return next((schema.fields[field] for schema in schemas if schema is not None and field in schema.fields), None)
