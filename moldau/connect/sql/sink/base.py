"""The base of both SQL sinks, which writes a batch's rows and offsets in one transaction.

A batch has the same effect as its records applied one by one. If the database rejects a batch, the sink finds the bad
records by bisection, in a transaction that is rolled back. Some errors are not the fault of any record, such as a
missing privilege or an exhausted sequence. They fail the task, and no record is skipped.
"""

from __future__ import annotations

import logging
import threading
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial
from operator import attrgetter

import sqlalchemy as sa

from moldau.client.views.captured_tables import TableDeclaration
from moldau.connect.batching import TargetUnavailable, TopicUnavailable
from moldau.connect.change_runs import ChangeRecords, parts_of
from moldau.connect.connector import BadRecords
from moldau.connect.declared_views import NO_VIEW, SinkView
from moldau.connect.fingerprinting import FingerprintingSink, LastRecord
from moldau.connect.log_records import OmissionWarnings
from moldau.connect.records import Offsets, RowRecords, SinkRecord, TopicPartition
from moldau.connect.retries import RetryPolicy
from moldau.connect.revision_marks import MARK_SCHEMAS, SKIPPED_REVISIONS, RevisionMarks
from moldau.connect.settings import Setting
from moldau.connect.sql.address import Address
from moldau.connect.sql.current_schema import CurrentSchemaSettings
from moldau.connect.sql.database import OFFSETS_TABLE, Database, TableChanged, TableName
from moldau.connect.sql.sink.advice import is_lock_timeout
from moldau.connect.sql.sink.batch_writer import BatchWriter
from moldau.connect.sql.sink.envelopes import EventKind, event_kind, may_be_events
from moldau.connect.sql.sink.health.target_watch import TargetWatch
from moldau.connect.sql.sink.health.wrong_copies import STRICT, name_in_row, of_topic
from moldau.connect.sql.sink.logs.unfit_values import UNFIT
from moldau.connect.sql.sink.offsets_table import SinkOffsetsTable, has_state
from moldau.connect.sql.sink.options import SinkOptions
from moldau.connect.sql.sink.row_changes import KAFKA_COLUMNS
from moldau.connect.sql.sink.snapshots.appending import appends
from moldau.connect.sql.sink.snapshots.gone_rows import is_captured
from moldau.connect.sql.sink.snapshots.table_writers import is_copy
from moldau.connect.sql.sink.tables import NeedsDdl, NeedsMigration, UnusableTable, format_problem
from moldau.connect.sql.sink.topic_modes import (
    Mode,
    TopicModes,
    began_with_declarations,
    keyed_mode,
    note_start,
    options_for,
)
from moldau.core.base.errors import ConfigError
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.placeholder import PLACEHOLDER, Placeholder
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import SnapshotMark

logger = logging.getLogger("moldau.connect")


_PLACE = attrgetter("topic", "original_topic", "partition")
_OFFSET = attrgetter("offset")
_SEQUENCE_EXHAUSTED = "2200H"  # This SQLSTATE is classified as a data error, although no record is at fault.
_SUSPICIOUS_REJECTIONS = 10  # warn after this many consecutive rejected records
_MIGRATIONS_MAX = 100  # the limit of migrations for one table in one batch
_RETRY_LOCK_WAIT_MS = 250
_WARNINGS = {
    "skipped_deletes": "skips deletes, because delete.enabled is false",
    "skipped_truncates": "skips truncates, because truncate.enabled is false",
    "skipped_repeated_rows": (
        "skips the rows of a table that its source has read again, to avoid storing them twice. The target may now "
        "differ from the source. To keep them equal, upsert by the source's key. For a table without a key, set "
        "truncate.enabled=true"
    ),
    "skipped_retractions": (
        "skips retractions, so its table may keep outdated results of a stream program. To delete them, give each "
        "result its own record key, with a bound of its window. Upsert by the parts of that key, and set "
        "delete.enabled=true. A session's default key has window_end, not window_start"
    ),
    "omitted_unchanged_values": (
        "appends rows that lack a large value, because an update did not send the unchanged value. To get it in every "
        "row, give the source table REPLICA IDENTITY FULL"
    ),
    "appended_updates": (
        "adds a row for each update of a table without a key. To replace rows instead, give the source table a "
        "primary key or set message.key.columns, and upsert by that key"
    ),
}


class _TrialEnded(Exception):
    """Rolls back a transaction that only looked for bad records."""


class _Refitted(Exception):
    """Raised to retry a rejected batch after its log records were adjusted to fit their tables."""


class BaseSqlSink(CurrentSchemaSettings, FingerprintingSink):
    """A sink that writes records to SQL tables. Subclasses translate their settings to `SinkOptions`."""

    insert_mode = Setting(
        "insert.mode",
        str,
        "insert",
        allowed=("insert", "upsert", "update"),
        doc="`upsert` updates the row with the same key, or inserts it. `update` skips a key that has no row.",
    )
    deletes = Setting(
        "delete.enabled",
        bool,
        False,
        doc="Whether tombstones and delete events delete their key's row. The primary key must come from `record_key`.",
    )
    placeholder = Setting(
        "unavailable.value.placeholder", str, PLACEHOLDER, doc="The source's text for a value that did not change."
    )
    requires_log_columns = Setting(
        "moldau.log.columns.required",
        bool,
        False,
        doc="Whether to reject a log record if one of its fields has no column.",
    )
    rounding = Setting(
        "moldau.rounding",
        str,
        "auto",
        allowed=("auto", "allow", "reject"),
        doc="What happens to a value that its column would round. `auto` rejects it, except in an upgraded sink "
        "that has always rounded.",
    )
    removes_gone_rows = Setting(
        "moldau.reread.deletes",
        bool,
        None,
        doc="Whether to delete rows that are missing from a new snapshot of the source. By default, this is done if "
        "the table was empty when the sink began. Set `false` for an archive.",
    )
    snapshot_wait_records = Setting(
        "moldau.reread.wait.records",
        int,
        1_000_000,
        least=0,
        doc="How many more records to read while awaiting a snapshot's end. After that, the sink deletes no rows.",
    )
    reads_types_header = Setting(
        "moldau.types.header",
        bool,
        None,
        doc="Whether to use the field types from record headers and SQL views. With `true`, custom transforms also get "
        "typed values.",
    )
    replica_mode = Setting(
        "moldau.replica.mode",
        str,
        "auto",
        allowed=("auto", "always", "never"),
        doc="Whether to skip foreign key checks. `auto` skips them for captured changes.",
    )
    keyless_tables = Setting(
        "moldau.keyless.tables",
        str,
        "copy",
        allowed=("copy", "skip"),
        doc="What happens to a captured table without a key, if the primary key comes from `record_key`. `skip` "
        "counts `excluded_keyless_records`.",
    )
    shares_tables = Setting(
        "moldau.shared.tables",
        bool,
        False,
        doc="Whether source tables with the same target may overwrite each other's rows without an error or a warning.",
    )
    lock_timeout_ms = Setting(
        "moldau.lock.timeout.ms",
        int,
        10_000,
        least=0,
        doc="How long a task with several topics waits for a locked table before it continues with other tables. "
        "A retry waits at most a second. 0 is no limit.",
    )
    is_strict = Setting(
        STRICT,
        bool,
        False,
        doc="Whether every known difference from the source makes the sink degraded, and a log value that its column "
        "would change is kept in `moldau_unfit`. Otherwise the sink warns. It also gives a new log field a column "
        "of its type, instead of text.",
    )
    target_check_ms = Setting(
        "moldau.target.check.ms",
        int,
        30_000,
        least=0,
        doc="How often a strict sink checks whether its target was restored from a backup. 0 is never.",
    )
    exact_numbers = True
    reads_log_keys = True
    _database: Database | None = None
    _unfinished: ExitStack | None = None  # the transaction whose rows are sent but not yet committed

    def __init__(self, name: str, settings: Mapping[str, str]) -> None:
        self.interrupted = threading.Event()
        self._given_settings = frozenset(settings)
        super().__init__(name, settings)

    @property
    def key_fields(self) -> Sequence[str]:
        """The fields that the settings name as the primary key."""
        return self._sink_options().pk_fields

    @property
    def takes_runs(self) -> bool:
        """Whether the settings allow writing change events from columns. For internal use."""
        options = self._sink_options()
        if self.follows_declarations:
            options = options_for(keyed_mode(options), options)
        return options.pk_mode == "record_key" and options.envelopes != "store" and not options.replaces_nulls

    def options_for_copies(self, database: Database) -> SinkOptions:
        """Return the options with which the sink writes captured tables. The sink need not be started."""
        options = replace(self._sink_options(), copies_keyless=self.keyless_tables == "copy")
        follows = self.follows_declarations and began_with_declarations(database, self.name)
        return options_for(keyed_mode(options), options) if follows else options

    def _given_options(self, **names: str) -> set[str]:
        """Return the options that the user has set. `names` has the settings whose names differ between the sinks."""
        names |= {"insert_mode": "insert.mode", "deletes": "delete.enabled", "truncates": "truncate.enabled"}
        return {option for option, name in names.items() if name in self._given_settings}

    @abstractmethod
    def _sink_options(self) -> SinkOptions:
        """Translate the connector's settings to options. The result is not validated."""

    @abstractmethod
    def _open_database(self, address: Address) -> Database:
        """Connect to the target database, or raise ConnectionError."""

    def target_address(self) -> Address:
        """Return the address that the sink writes to. This may query the database, and raise ConnectionError."""

        def began_without_schema(with_schema: Database, without_schema: Database) -> bool:
            return not has_state(with_schema, self.name) and has_state(without_schema, self.name)

        return self.choose_address(self._open_database, began_without_schema)

    def _option_problems(self, options: SinkOptions) -> dict[str, str]:
        """Validate the options, and return the problems by setting name."""
        names = options.names
        problems = {}
        if options.insert_mode != "insert" and options.pk_mode == "none":
            problems[names.pk_mode] = (
                f"insert.mode={options.insert_mode} needs a key: kafka, record_key or record_value"
            )
        if options.deletes and options.pk_mode != "record_key":
            problems["delete.enabled"] = f"it needs {names.pk_mode}=record_key, because a tombstone has only a key"
        if options.pk_mode == "kafka" and len(options.pk_fields) not in (0, 3):
            problems[names.pk_fields] = (
                f"for {names.pk_mode}=kafka, give three names: the columns for the topic, partition and offset"
            )
        if problem := format_problem(options.table_format):
            problems[names.table_format] = problem
        try:
            if not Placeholder(options.placeholder).text:
                problems["unavailable.value.placeholder"] = "it must not be empty"
        except ValueError:
            problems["unavailable.value.placeholder"] = "`hex:` must be followed by pairs of hexadecimal digits"
        return problems

    def start(self) -> None:
        """Connect to the database, and set up the offsets table, the writer and the warnings."""
        views: dict[str, SinkView] = {}
        self.views = None if self.reads_types_header is False else views
        options = replace(
            self._sink_options(),
            views=views,
            repair_command=self._repair_command,
            omits_in_events=self.follows_declarations,
            replica_mode=self.replica_mode,
            reads_json_strings_header=self.reads_types_header is not False,
            skips_bad_records=self.skips_bad_records,
            removes_gone_rows=self.removes_gone_rows is not False,
            removes_older_rows=bool(self.removes_gone_rows),
            keeps_truncated_rows=self.settings.get("truncate.enabled") is False,
            copies_keyless=self.keyless_tables == "copy",
            shares_tables=self.shares_tables,
            is_strict=self.is_strict,
            snapshot_wait_records=self.snapshot_wait_records,
        )
        self._database = self._open_database(self.target_address())
        self._database.statement_rows = options.statement_rows
        is_changed = options.is_written or options.field_types or "${source." in options.table_format
        # Without a primary key or settings that change fields, each record value can be written directly as a row.
        self.takes_rows = options.pk_mode == "none" and not is_changed
        self._offsets = SinkOffsetsTable(self._database, self.name)
        options = replace(options, reads_one_topic=self.reads_one_topic, is_new=self._offsets.is_new())
        self._options = self._with_revisions(options)
        may_round = self.rounding == "allow" or (self.rounding == "auto" and self._offsets.rounds())
        follows = self.follows_declarations and note_start(self._database, self.name)
        self._modes = TopicModes(self._database, options, self.name) if follows else None
        self._copies_by_default = follows and keyed_mode(options) is Mode.COPY
        if self.offsets_decide_schema:
            # This row outlasts a reset of the offsets, so that the reset does not move the sink to another schema.
            self._offsets.note_age(is_new=options.is_new)
        self._writers = {
            mode: BatchWriter(
                self._db, self._with_revisions(options_for(mode, options)), self.name, may_round=may_round
            )
            for mode in (Mode if follows else [Mode.PLAIN])
        }
        self._writer = self._writers[Mode.PLAIN]  # the writer that was used last, which explains an error
        self._batch_writers: dict[str, BatchWriter] = {}  # the writers of the current batch, by topic
        self._keyed_topics: set[str] = set()
        self._opened_topics: set[str] = set()
        self._prepared_copies: set[str] = set()  # the topics whose table `prepare_copies` has found
        self._declared: dict[str, TableDeclaration | None] = {}  # by topic, read only for the messages of wrong copies
        self.keyed_topics = self._keyed_topics
        self._warnings = dict(_WARNINGS)
        self._watch = TargetWatch(self._database, self._writer.rows.wrong, self.name, self.target_check_ms)
        remedy = "let the sink's user alter the table" if options.evolves else f"set {options.names.evolves}"
        self._omissions = OmissionWarnings(f"add the column, or {remedy}")
        self._crowded_out = OmissionWarnings(
            "use DropFields to drop fields that have ids in their names, and write to a new table",
            "has reached the database's column limit, and has no column for",
        )
        self._misfits = OmissionWarnings("rename the field, or change the column", "cannot store some values of")
        self._kept_out = OmissionWarnings(
            "to store it, set moldau.log.columns.required=true",
            "has a default or a constraint on the column for",
        )
        self._moved = OmissionWarnings(f"they are in the column {UNFIT}", "cannot store some values of", effect="")
        self._reminders = LogLimiter(logger, interval_ms=60_000)
        self._lock_wait_ms = 0  # the lock timeout that is currently set on the connection
        self._rejections = 0  # the number of rejected records since the last commit
        self._rounded_columns: set[tuple[TableName, str]] = set()

    def _with_revisions(self, options: SinkOptions) -> SinkOptions:
        """Return the options with the rules for the corrections of a stream program."""
        if not self.handles_revisions:
            return options
        if options.replaces_rows:
            return replace(options, applies_revisions=True, applies_retractions="deletes" not in options.given)
        if is_listed := options.is_written:
            options = replace(options, is_written=lambda topic, field: field in MARK_SCHEMAS or is_listed(topic, field))
        return replace(options, marks_revisions=True)

    def applies_revision(self, record: SinkRecord) -> bool:
        return self.options_of(record.origin.topic).replaces_rows

    def keeps_history(self, topic: str) -> bool:
        del topic
        if self._modes is None or self._copies_by_default:
            return False
        options = self._writers[Mode.DECLARED].options
        return options.appends_records and options.evolves and not options.truncates

    def options_of(self, topic: str) -> SinkOptions:
        """Return the options for a topic. Those of a captured table are known once its first batch has arrived."""
        return self._writers[self._modes.of_view(topic) if self._modes else Mode.PLAIN].options

    def _replacing(self, topics: set[str]) -> set[str]:
        """Return those topics of views whose records replace rows."""
        return {
            topic
            for topic in topics
            if self._options.views.get(topic, NO_VIEW).has_row_keys and self.options_of(topic).replaces_rows
        }

    def _writer_for(self, topic: str, records: Iterable[SinkRecord] = ()) -> BatchWriter:
        """Return a topic's writer. Call this outside a transaction."""
        mode = self._modes.choose(topic, records) if self._modes else Mode.PLAIN
        if mode is Mode.COPY:
            self._keyed_topics.add(topic)
        return self._writers[mode]

    def _by_writer(self, records: Sequence[SinkRecord]) -> list[tuple[BatchWriter, Sequence[SinkRecord]]]:
        """Split records of the current batch by their writers, each in a form that its writer can use."""
        writers = list(dict.fromkeys(self._batch_writers.values()))
        by_key = writers[0].options.pk_mode == "record_key"
        if isinstance(records, ChangeRecords):
            records.hints.without_runs.update(
                topic for topic, writer in self._batch_writers.items() if writer.options.pk_mode != "record_key"
            )
        if len(writers) == 1 and not isinstance(records, RowRecords if by_key else ChangeRecords):
            return [(writers[0], records)]
        parts: dict[BatchWriter, list[SinkRecord]] = {writer: [] for writer in writers}
        for record in records:
            parts[self._batch_writers[record.original_topic or record.topic]].append(record)
        return list(parts.items())

    def _forget_tables(self) -> None:
        for writer in self._writers.values():
            writer.tables.forget()

    def interrupt(self) -> None:
        self.interrupted.set()
        if self._database is not None:
            self._database.interrupt()

    def stop(self) -> None:
        try:
            if self._unfinished is not None:
                error = InterruptedError("the sink is stopping")
                self._unfinished.__exit__(type(error), error, None)
        finally:
            if self._database is not None:
                self._database.close()

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        """Take over the assigned partitions, and return their offsets from the target database."""
        self._limit_lock_waits(is_retry=False)
        self._opened_topics.update(place.topic for place in partitions)
        for writer in self._writers.values():
            writer.gone.open(partitions, self.origins)
        return self._offsets.open(partitions, self.topic_ids, self._check_restart)

    def prepare_view(self, topic: str) -> None:
        """Create the target table for a materialized view whose topic is still empty, if the settings allow that.

        A failure only logs a warning.
        """
        with self._preparing(topic):
            self._writer = self._writer_for(topic)
            self._create(partial(self._writer.rows.create_for, self._options.views[topic]))

    def prepare_copies(self, topics: Collection[str], is_empty: Callable[[str], bool]) -> None:
        """Create the copies of empty captured tables, unless settings change their keys or columns."""
        if not (self._modes and self._copies_by_default and self.find_tables):
            return
        writer = self._writers[Mode.COPY]
        options = writer.options
        is_changed = options.pk_fields or options.is_written or options.field_types
        if is_changed or not options.creates or not (topics := {*topics} - self._prepared_copies):
            return
        for topic, table in self.find_tables(topics).items():
            if (name := writer.tables.name_for_declared(topic, table)) is None:
                continue
            with self._preparing(topic):
                with self._db.transaction():
                    exists = writer.tables.get(name) is not None
                if exists:
                    self._prepared_copies.add(topic)
                elif (table.key or options.copies_keyless) and is_empty(topic):
                    self._modes.note_copy(topic)
                    self._writer = writer
                    self._create(partial(writer.rows.create_copy, name, table))

    def _create(self, create: Callable[[], None]) -> None:
        """Call a function that creates a table of the current writer, if the settings allow new tables."""

        def attempt() -> None:
            with self._db.transaction():
                create()

        self._writer.tables.begin_batch()
        if self._writer.options.creates:
            self._with_ddl(attempt)

    @contextmanager
    def _preparing(self, topic: str) -> Iterator[None]:
        """Log a failure to create the table of an empty topic."""
        try:
            yield
        except (UnusableTable, ValueError, sa.exc.DBAPIError, self._db.driver_error) as error:
            # Do not raise, because that would stop the other topics too. The sink tries again at the topic's first
            # record, and handles a failure as usual then.
            self._writer.tables.forget()
            self._reminders.warn("%s cannot create the table for %s: %s", self.name, topic, _of_driver(error))

    def _limit_lock_waits(self, *, is_retry: bool) -> None:
        """Set how long statements wait for a lock.

        The wait is short when a failed topic is retried, because the other topics are not written meanwhile.
        """
        wait_ms = min(self.lock_timeout_ms, _RETRY_LOCK_WAIT_MS) if is_retry else self.lock_timeout_ms
        if (self.has_several_topics or self._lock_wait_ms) and wait_ms != self._lock_wait_ms and not self.once:
            self._db.limit_lock_waits(wait_ms)
            self._lock_wait_ms = wait_ms

    def _check_restart(self, place: TopicPartition, offset: int) -> None:
        """Raise an error if it is unsafe to read a recreated topic from its start."""
        self.require_new_topic(place, offset)
        self._require_no_old_rows(place)

    def _require_no_old_rows(self, place: TopicPartition) -> None:
        """Raise UnusableTable if the records of a recreated topic would overwrite the old topic's rows.

        That can happen with `pk.mode=kafka`, because the new topic repeats the offsets that serve as keys.
        """
        options = self._options
        tables = self._writer.tables
        if options.pk_mode != "kafka" or options.insert_mode == "insert" or tables.by_source:
            return
        table = tables.get(name := tables.name_for(place.topic))
        columns = [table.column(field) for field in (options.pk_fields or KAFKA_COLUMNS)[:2]] if table else []
        same = [self._db.column(column) == value for column, value in zip(columns, place, strict=False) if column]
        if len(same) == len(place) and self._db.has_rows(name, *same):
            raise UnusableTable(
                f"the topic {place.topic} was created again. With {options.names.pk_mode}=kafka, its records would "
                f"replace the old rows of {name}. To keep them, move those rows or set {options.names.table_format}. "
                "To replace them, stop the connector and delete its offsets"
            )

    def stored_records(self) -> Mapping[TopicPartition, LastRecord]:
        return self._offsets.last_records

    def can_rebuild(self) -> bool:
        return not self._writer.tables.by_source and self._options.insert_mode != "update"

    def needs_rebuild(self) -> bool:
        return self.can_rebuild() and self._options.pk_mode == "kafka"

    def copies_captured_table(self, topic: str) -> bool:
        with self._db.transaction():
            return is_copy(self._db, self._writer.tables.name_for(self.origins.route(topic)))

    @property
    def keeps_replicas(self) -> bool:
        return self._copies_by_default or self._options.insert_mode != "insert"

    def replica_for(self, record: SinkRecord) -> str | None:
        if not is_captured(record) or event_kind(record) is EventKind.METADATA:
            return None
        writer = self._writer_for(record.origin.topic, [record])
        with suppress(ValueError), self._db.transaction():  # the write rejects a record that names no table
            name = writer.tables.name(record)
            is_log = writer.is_log(name, [record])
            is_history = is_log or appends(writer.options, record, self.origins.event_fields, is_log=is_log)
            return None if is_history else str(name)
        return None

    def replica_of(self, topic: str, *, is_declared: bool) -> str | None:
        options = self._options
        if self._modes and self._copies_by_default and self._modes.will_copy(topic, self.origins.route(topic)):
            options = self._writers[Mode.COPY].options
        # With other keys, only a record can show whether the table has one row for each change.
        has_source_key = options.replaces_rows and options.pk_mode == "record_key" and not self.origins.event_fields
        if has_source_key and not self._writer.tables.by_source and (is_declared or self.copies_captured_table(topic)):
            return str(self._writer.tables.name_for(self.origins.route(topic)))
        return None

    def mark_incomplete(self, replica: str, partition: int, snapshot: int) -> None:
        with self._db.transaction():
            self._writer.rows.wrong.mark(replica, "incomplete_topics", partition, snapshot)

    def rebuild(self, earliest: Offsets) -> list[str]:
        tables = self._writer.tables
        if not self.can_rebuild():
            raise ConfigError("--rebuild needs a sink that inserts rows, and whose table names follow from its topics")
        names = sorted({tables.name_for(self.origins.route(topic)) for topic, _ in earliest}, key=str)
        with self._db.transaction():
            existing = [table.name for table in map(tables.get, names) if table is not None]
        try:
            self._offsets.change(earliest, emptied=existing)
        except self._db.statement_errors as error:
            raise ConfigError(f"the tables cannot be emptied, so nothing was changed: {error}") from error
        self._watch.note_changed_offsets([*names, *(of_topic(topic) for topic, _ in earliest)])
        return list(map(str, existing))

    def differences(self) -> str:
        """Describe the known differences between the target tables and their sources."""
        writers = self._writers.values()
        problems = [text for writer in writers for text in writer.revisions.problems.values()]
        return " ".join(filter(None, dict.fromkeys([*(writer.rows.wrong.describe() for writer in writers), *problems])))

    def _repair_command(self, copy: str) -> str:
        """Return the command that reads a wrong copy's source again, with the names that this task knows."""
        if self.find_tables and (unknown := self._opened_topics - self._declared.keys()):
            self._declared |= {**dict.fromkeys(unknown), **self.find_tables(unknown)}
        commands = []
        for topic in self._opened_topics:
            table = self._declared.get(topic)
            name = self._writer.tables.name_for_declared(self.origins.route(topic), table)
            if name_in_row(copy) in (name_in_row(of_topic(topic)), name and name_in_row(name)):
                connector = table.connector if table else ""
                commands.append(snapshot_command(connector or "NAME", topic))
        return commands[0] if len(commands) == 1 else snapshot_command()

    def check_target(self) -> None:
        if self.is_strict:
            self._watch.check_offsets(self._offsets.known)

    def note_new_target(self, topics: Sequence[str]) -> None:
        tables = self._writer.tables

        def table_of(topic: str) -> TableName | None:
            return None if tables.by_source else tables.name_for(self.origins.route(topic))

        if self.is_strict:
            # A sink with a stored row would otherwise count as an upgraded one at its next start.
            self._offsets.note_age(is_new=self._options.is_new)
            self._watch.note_new_target(topics, table_of)

    def note_skipped(self, place: TopicPartition, mark: SnapshotMark | None, timestamp_ms: int) -> None:
        # A topic's mode is known only after its first valid record.
        is_undecided = self._modes is not None and place.topic not in self._modes.known
        if self.options_of(place.topic).replaces_rows or (is_undecided and keyed_mode(self._options) is Mode.COPY):
            self._watch.note_skipped(place, mark, timestamp_ms)

    def mark_lost(self, offsets: Offsets) -> None:
        self._offsets.mark_lost(offsets)

    def change_offsets(self, offsets: Mapping[TopicPartition, int | None] | None) -> None:
        self._offsets.change(offsets)
        self._watch.note_changed_offsets()

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        self._offsets.close(partitions)
        for writer in self._writers.values():
            writer.gone.warn_of_unfinished()

    def put(self, records: Sequence[SinkRecord]) -> None:
        self.begin_put(records)()

    def begin_put(self, records: Sequence[SinkRecord]) -> Callable[[], None]:
        """Send the batch to the database, and return a function that completes its commit."""
        if not records:
            return lambda: None
        self._offsets.require_current(records)
        after = _after(records)
        self._limit_lock_waits(is_retry=any(place.topic in self.suspect_topics for place in after))
        topics = {place.topic for place in after}
        expected = self._replacing(topics)
        self._batch_writers = {topic: self._writer_for(topic, _samples(records, topic)) for topic in sorted(topics)}
        # The worker has not marked a view's first corrections if it expected the view to be copied.
        if self._modes and self.handles_revisions and expected != self._replacing(topics):
            records = RevisionMarks(self.applies_revision).marked(records)
        self._parts = self._by_writer(records)
        for writer, part in self._parts:
            self._writer = writer
            writer.tables.begin_batch()
            if not isinstance(part, RowRecords) or may_be_events(part.rows.fields):
                writer.gone.prepare(part)
        retries = RetryPolicy(self._options.retry_backoff_ms, self._options.retry_backoff_ms, self._options.retries)

        def write_again() -> None:
            self._send(records, after)
            self._commit(records, after)

        def finish() -> None:
            self._with_retries(partial(self._commit, records, after), write_again, retries)

        send = partial(self._send, records, after)
        self._with_retries(send, send, retries)
        if not self._db.inserts_asynchronously:
            finish()
        return finish

    @property
    def _db(self) -> Database:
        assert self._database is not None, "start comes first"
        return self._database

    def _with_retries(self, step: Callable[[], None], again: Callable[[], None], retries: RetryPolicy) -> None:
        """Run `step`. After a deadlock, a similar conflict or a change of the table, retry by calling `again`.

        Any other error is raised, with an explanation if one is known.
        """
        while True:
            try:
                return step()
            except _Refitted:
                step = again
            except Exception as error:
                if self.has_several_topics and not self.once and is_lock_timeout(_of_driver(error)):
                    table = self._writer.rows.errors.table or OFFSETS_TABLE
                    raise TopicUnavailable(f"the table {table} is locked: end the transaction that holds it") from None
                is_stale = isinstance(error, TableChanged)
                if not (is_stale or self._db.is_transient(_of_driver(error))):
                    if (failure := self._writer.rows.errors.failure(error)) is error:
                        raise
                    raise failure from None if self._options.hides_values else error
                if not retries.failed(TargetUnavailable(self._reason(error), 0 if is_stale else None), obeys=True):
                    raise
                logger.warning("%s writes a batch again: %s", self.name, retries.error)
                self.report_retry(str(retries.error))
                self.counts["retried_batches"] += 1
                if self.interrupted.wait(retries.left_s):
                    raise
                step = again

    def _with_ddl[T](self, attempt: Callable[[], T]) -> T:
        """Call `attempt` until it succeeds, running the schema changes that it requests with NeedsDdl."""
        migrations: Counter[TableName | None] = Counter()
        while True:
            try:
                return attempt()
            except NeedsDdl as needed:
                table = self._writer.rows.errors.table
                migrations[table] += isinstance(needed, NeedsMigration)
                if migrations[table] > _MIGRATIONS_MAX:
                    raise UnusableTable(
                        f"the table {table} still does not fit its records after {_MIGRATIONS_MAX} migrations: "
                        "create it yourself, with the source table's current columns and key"
                    ) from None
                self._writer.tables.run(needed)

    def _send(self, records: Sequence[SinkRecord], after: Offsets) -> None:
        """Write the records and their offsets in a new transaction, which stays open for `_commit`."""

        def attempt() -> ExitStack:
            with ExitStack() as transaction:
                transaction.enter_context(self._db.transaction())
                # Update the offsets first. If the task has lost its partitions, it then fails before it writes any row.
                self._offsets.move(after, self.last_records)
                self._require_view_copies({place.topic for place in after})
                self._write(self._parts)
                return transaction.pop_all()

        with self._as_bad_records(records):
            self._unfinished = self._with_ddl(attempt)

    def _require_view_copies(self, topics: set[str]) -> None:
        """Raise UnusableTable if the copy of a view is missing, although the sink has written records of its topic."""
        begun = {place.topic for place, offset in self._offsets.known.items() if offset}
        for topic in topics & begun if self._modes else ():
            writer = self._writers[Mode.COPY]
            routed = writer.options.views.get(topic, NO_VIEW).routed_topic
            if routed is None or writer.tables.by_source or self.options_of(topic) is not writer.options:
                continue
            if writer.tables.get(name := writer.tables.name_for(routed)) is None:
                raise UnusableTable(
                    f"the table {name} does not exist, and would lack the earlier rows of the view {topic}. To fill "
                    "it again, stop the connector, reset its offsets of that topic (see `moldau connector offsets "
                    "--help`), and resume"
                )

    def _commit(self, records: Sequence[SinkRecord], after: Offsets) -> None:
        """Commit the open transaction, then update the known offsets, the metrics and the warnings."""
        unfinished = self._unfinished
        self._unfinished = None
        if unfinished is None:
            return
        with self._as_bad_records(records):
            unfinished.close()
        for writer, part in self._parts:
            self._writer = writer
            self._warn_of_new_tables(part)
        self._offsets.known.update(after)
        self._rejections = 0
        for writer, _ in self._parts:
            self._writer = writer
            self._report_batch()

    def _report_batch(self) -> None:
        """Update the metrics and log the warnings for the committed records of the current writer."""
        self._writer.gone.committed()
        self._writer.dropped.committed()
        for name, count in (self._writer.counts + self._writer.gone.counts).items():
            self.counts[name] += count
            if warning := self._warnings.pop(name, None):
                logger.warning("%s %s", self.name, warning)
        if self._writer.counts[SKIPPED_REVISIONS]:
            self._reminders.warn(
                "%s skips revisions. %s", self.name, " ".join(self._writer.revisions.problems.values())
            )
        self._report_changed_values()
        if self._writer.rows.logs.own.has_met_constraint or self._writer.rows.has_met_captured_rows:
            self._offsets.note_age(is_new=self._options.is_new)

    def _warn_of_new_tables(self, records: Sequence[SinkRecord]) -> None:
        """Warn if a table was just created for a topic whose earlier records were already consumed.

        Call this method before the batch's offsets are recorded as committed. There is no warning if the table name
        depends on the record, for example on its date, because new tables are then normal.
        """
        tables = self._writer.tables
        created = tables.new_tables
        tables.new_tables = set()
        if not created or tables.by_source:
            return
        is_fixed = "${topic}" not in self._options.table_format
        topics = {record.origin.topic for record in records if is_fixed or record.topic == record.origin.topic}
        for topic in sorted(topics & {place.topic for place, offset in self._offsets.known.items() if offset}):
            if (name := tables.name_for(topic)) in created:
                logger.warning(
                    "%s has created the table %s, but continues at its stored offsets, so the table lacks the earlier "
                    "records of %s. To write them, stop the connector, empty the table, reset the offsets of that "
                    "topic (see `moldau connector offsets --help`), and resume",
                    self.name,
                    name,
                    topic,
                )

    def _report_changed_values(self) -> None:
        """Count the values that the last batch moved, omitted or rounded, and warn about them."""
        unfit = self._writer.rows.logs.unfit
        unfit.committed()
        for (table, field), count in unfit.moved.items():
            self.counts["unfit_log_values"] += count
            self._moved.warn(f"{self.name}: the table {table}", [field])
        for warnings, omitted in (
            (self._omissions, self._writer.rows.omitted),
            (self._crowded_out, self._writer.rows.crowded_out),
            (self._misfits, self._writer.rows.logs.misfits - unfit.moved),
            (self._kept_out, self._writer.rows.logs.kept_out),
        ):
            for (table, field), count in (+omitted).items():
                self.counts["omitted_log_fields"] += count
                warnings.warn(f"{self.name}: the table {table}", [field])
        for (table, column), count in self._writer.rows.rounded.items():
            self.counts["rounded_values"] += count
            if (table, column) not in self._rounded_columns:
                self._rounded_columns.add((table, column))
                logger.warning(
                    "%s: the column %s of %s rounds values: use a wider type, or set moldau.rounding=reject",
                    self.name,
                    column,
                    table,
                )

    def _write(self, parts: Iterable[tuple[BatchWriter, Sequence[SinkRecord]]]) -> None:
        """Write each writer's records. Raise data errors as the driver's own errors, without SQLAlchemy's wrapper."""
        try:
            for writer, records in parts:
                self._writer = writer
                writer.write(records)
        except sa.exc.DBAPIError as error:
            if isinstance(error.orig, self._db.data_errors):
                raise error.orig from None
            raise

    @contextmanager
    def _as_bad_records(self, records: Sequence[SinkRecord]) -> Iterator[None]:
        """Turn the database's rejection of these records into BadRecords."""
        try:
            yield
        except BaseException as error:
            self._forget_tables()
            if not isinstance(error, self._db.data_errors) and not isinstance(_of_driver(error), self._db.data_errors):
                raise
            unfit = self._writer.rows.logs.unfit
            if unfit.begin_checks(records):
                raise _Refitted from None
            packed = len(unfit.packed)
            reasons = self._rejected(records)
            if not reasons and len(unfit.packed) > packed:
                raise _Refitted from None
            if not reasons:
                raise
            if self.skips_bad_records:
                self._writer.gone.warn_of_rejected(map(records.__getitem__, reasons))
            if len(reasons) == len(records) and self.skips_bad_records:
                self._note_rejections(list(reasons.values()))
            raise BadRecords(reasons) from None if self._options.hides_values else error

    def _note_rejections(self, reasons: Sequence[str]) -> None:
        """Count consecutive rejected records, and warn if there are suspiciously many.

        Many rejections in a row suggest that the table is at fault. For example, it may lack a partition, or its
        sequence may generate keys that are already taken.
        """
        self._rejections += len(reasons)
        if self._rejections >= _SUSPICIOUS_REJECTIONS:
            message = "%s: the last %d records were all rejected, so the cause may be in the table: %s"
            self._reminders.warn(message, self.name, self._rejections, reasons[-1])

    def _rejected(self, records: Sequence[SinkRecord]) -> dict[int, str]:
        """Find the bad records with trial writes that are rolled back. Return the reasons by record index.

        Each record is tried after the records before it have been written.
        """
        # Bisect the whole batch first, which is fast if few records are bad. If that finds none, try each record alone.
        count = len(records)
        for parts in ([range(count)], [range(index, index + 1) for index in range(count)]):
            if reasons := self._with_ddl(partial(self._bisect, records, parts)):
                break
        return reasons

    def _bisect(self, records: Sequence[SinkRecord], parts: Sequence[range]) -> dict[int, str]:
        """Try to write these ranges of the records, and return the reason for each rejected record by index.

        A rejected range is halved until single records remain. If the sink does not skip bad records, the search ends
        at the first one. The whole transaction is rolled back.
        """
        reasons: dict[int, str] = {}
        left = list(reversed(parts))
        with ExitStack() as stack, suppress(_TrialEnded), self._db.transaction():
            stack.callback(self._forget_tables)
            self._offsets.hold(_after(records))
            while left:
                part = left.pop()
                try:
                    with self._db.savepoint():
                        self._write(self._by_writer(records[part.start : part.stop]))
                        self._db.finish()
                except self._db.data_errors as error:
                    if getattr(error, "sqlstate", None) == _SEQUENCE_EXHAUSTED:
                        advice = "give the column and its sequence a wider type. No record was skipped"
                        raise UnusableTable(f"{self._reason(error)}: {advice}") from None
                    # The rollback has undone a schema change, so the cached table descriptions are stale.
                    if any(writer.tables.has_altered for writer in self._writers.values()):
                        self._forget_tables()
                    if len(part) == 1 and self._writer.rows.logs.unfit.pack(records[part.start], error):
                        left.append(part)
                    elif len(part) == 1:
                        reasons[part.start] = self._reason(error)
                        if not self.skips_bad_records:
                            break
                    else:
                        middle = len(part) // 2
                        left += [part[middle:], part[:middle]]
            raise _TrialEnded("only a trial")
        return reasons

    def _reason(self, error: Exception) -> str:
        """Return the explanation of an error for the user. `trim.sensitive.log` hides its details."""
        if self._options.hides_values:
            table = self._writer.rows.errors.table
            place = "" if table is None else f" for the table {table}"
            return f"{type(_of_driver(error)).__name__}{place} (trim.sensitive.log hides the details)"
        return self._writer.rows.errors.reason(_of_driver(error))


def _of_driver(error: BaseException) -> BaseException:
    """Return the driver's original error if SQLAlchemy has wrapped it, as it does for a failed COMMIT."""
    return error.orig or error if isinstance(error, sa.exc.DBAPIError) else error


def _samples(records: Sequence[SinkRecord], topic: str) -> Iterator[SinkRecord]:
    """Yield the records that show what kind of topic this is, without decoding those that are stored in bulk."""
    if isinstance(records, RowRecords):
        yield records[0]
        return
    for part, _ in parts_of(records):
        yield from (record for record in part if record.origin.topic == topic)


def _after(records: Sequence[SinkRecord]) -> Offsets:
    """Return the next offset after these records, for each partition that they were read from."""
    if isinstance(records, RowRecords | ChangeRecords):
        return records.after
    last = dict(zip(map(_PLACE, records), map(_OFFSET, records), strict=True))
    after: dict[TopicPartition, int] = {}
    for (topic, original_topic, partition), offset in last.items():
        origin = TopicPartition(original_topic or topic, partition)
        after[origin] = max(after.get(origin, 0), offset + 1)
    return after
