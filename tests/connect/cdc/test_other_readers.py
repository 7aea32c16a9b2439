"""Repeated rows, carriers and removals reach only the readers that keep one row for each key, and that get deletes."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Message

from moldau.client.config import Connection
from moldau.connect.cdc import schemas
from moldau.connect.cdc.events import Column, TableEvents
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.cdc.postgresql.source_info import SOURCE, Provenance, source_info
from moldau.connect.origins import Origins
from moldau.connect.records import Schema, SourceRecord, TopicPartition
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.sink.repeated_rows import RepeatedRows
from moldau.connect.runtime.sink.sink_conversion import SinkConversion
from moldau.connect.runtime.source.worker_destinations import WorkerDestinations
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.source_texts import InexactRow, find_texts
from moldau.connect.transforms.base import Record
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.registry import build_steps
from moldau.connect.web.elasticsearch import ElasticsearchSink
from moldau.serialization.changes.snapshot_marks import find_mark
from moldau.streams import App
from moldau.streams.testing import TestDriver
from tests.connect.converters.captured import CAPTURE, CONFLUENT, converters, decoded, encoded
from tests.connect.matrices import prove_off_diagonal
from tests.support.apps.log_transforms import settings_of_steps

TABLE = TableId("public", "t")
TOPIC = "db.public.t"
JSON = converters("JsonConverter")
MINE = "python:tests.support.apps.transform_functions:"
Steps = Sequence[tuple[str, dict[str, str]]]

UNWRAP: tuple[str, dict[str, str]] = ("ExtractNewRecordState", {})
REWRITE = ("ExtractNewRecordState", {"delete.tombstone.handling.mode": "rewrite"})
NO_TOMBSTONES = ("Filter", {"predicate": "tombstone"})
PREDICATES = {"predicates": "tombstone,other", "predicates.tombstone.type": "RecordIsTombstone"}
PREDICATES |= {"predicates.other.type": "TopicNameMatches", "predicates.other.pattern": "other"}


def transforms(steps: Steps) -> dict[str, str]:
    return settings_of_steps(*steps) | PREDICATES


class Table:
    """A captured table that starts with the rows 1 and 2."""

    def __init__(self, steps: Steps = (), settings: Mapping[str, str] | None = None) -> None:
        own = {name: value for name, value in CAPTURE.items() if name not in ("name", "connector.class")}
        self.connector = PostgresSource("c", own | dict(settings or {}))
        self.steps = steps
        self.connector.destinations = WorkerDestinations(Chain(build_steps(transforms(steps))), Connection("", {}))
        self.history = self.connector.history
        texts = [Column(name, schemas.STRING) for name in ("aggregatetype", "aggregateid", "payload")]
        self.events = TableEvents(self.connector, TABLE, [Column("id", schemas.INT32), *texts], ["id"], SOURCE)
        self.source = source_info(self.connector, TABLE, Provenance(1, 2), 3)
        self.records = [record for key in (1, 2) for record in self.events.create([key, *"abc"], self.source)]

    def read_again(self, *keys: int) -> Table:
        self.history.repeats(TABLE, is_repeated=True)
        self.history.begin(self.events, self.source, is_new=False)
        batch = [self.events.read([key, *"abc"], self.source) for key in keys]
        self.history.end(self.events, self.source)
        carriers = self.history.complete(batch)
        self.records += batch + carriers
        return self

    def sent(self, formats: Mapping[str, str] = JSON) -> Sequence[SourceRecord]:
        return encoded(self.records, {**formats, **transforms(self.steps)})

    def copied(self, folder: Path, steps: Steps = (), settings: Mapping[str, str] | None = None) -> int:
        """The number of rows in a sink's table."""
        given = CONFLUENT | JSON | transforms(steps) | {"name": "s", "connection.url": f"jdbc:sqlite:{folder}/a.db"}
        config = validate_config(given := given | dict(settings or {}), WorkerSettings({}))
        sink: Any = config.make()
        fields = {name for step in config.make_chain().steps for name in step.transform.event_fields}
        sink.origins = Origins(event_fields=fields)
        sink.start()
        try:
            sink.open([TopicPartition(TOPIC, 0)])
            sink.put(decoded(self.sent(), {"table.name.format": "t"} | given, TOPIC))
        finally:
            sink.stop()
        with closing(sqlite3.connect(folder / "a.db")) as database:
            return int(database.execute("SELECT count(*) FROM t").fetchone()[0])


NAMED = {"table.name.format": "t"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "removes", "is_in_source", "keys"),
    prove_off_diagonal(
        [
            ([], True),
            ([UNWRAP], True),
            ([NO_TOMBSTONES], True),
            ([NO_TOMBSTONES, UNWRAP, ("Filter", {"predicate": "other"})], True),
            ([("Keep", {"condition": "1 == 1", "passes.deletes": "true"})], True),
            ([REWRITE], False),
            ([UNWRAP, NO_TOMBSTONES], False),
            ([UNWRAP, ("TombstoneHandler", {})], False),
            ([("Drop", {"condition": "op == 'd'"})], False),
            ([(f"{MINE}without_deletes", {})], False),
        ],
        [(False, (2,)), (True, ())],
    ),
)
def test_rows_are_removed_only_where_deletes_arrive(
    tmp_path: Path, steps: Steps, removes: bool, is_in_source: bool, keys: tuple[int, ...]
) -> None:
    table = Table(steps if is_in_source else ()).read_again(*keys)
    assert table.copied(tmp_path, () if is_in_source else steps, NAMED) == (len(keys) if removes else 2)


def test_the_forms_of_deletes_are_followed_from_the_source_to_the_sink(tmp_path: Path) -> None:
    assert Table([UNWRAP]).read_again(2).copied(tmp_path, [NO_TOMBSTONES], NAMED) == 2


def test_soft_deleted_rows_stay_if_the_source_sends_no_tombstones(tmp_path: Path) -> None:
    steps = [("ExtractNewRecordState", {"delete.tombstone.handling.mode": "rewrite-with-tombstone"})]
    assert Table(settings={"tombstones.on.delete": "false"}).read_again(2).copied(tmp_path, steps, NAMED) == 2


def test_rows_that_get_no_soft_delete_get_a_warning(caplog):
    Table([REWRITE]).read_again(2).sent()
    assert caplog.text.count("cannot delete or mark rows") == 1


@pytest.mark.parametrize(("settings", "rows"), [({}, 2), ({"moldau.reread.deletes": "true"}, 0)])
def test_a_sink_that_has_turned_truncates_off_keeps_the_rows_of_an_emptied_table(tmp_path, caplog, settings, rows):
    assert Table().read_again().copied(tmp_path, (), NAMED | {"truncate.enabled": "false"} | settings) == rows
    assert ("truncate.enabled is set to false" in caplog.text) == bool(rows)


def test_the_warning_of_an_unknown_transform_names_the_setting(caplog: pytest.LogCaptureFixture) -> None:
    Table([(f"{MINE}without_deletes", {})]).read_again(1, 2).sent()
    assert caplog.text.count("set transforms.t0.passes.deletes=true") == 1


def test_a_mark_tells_that_its_topic_is_routed() -> None:
    router = ("RegexRouter", {"regex": ".*", "replacement": "all"})
    marks = [find_mark(Table(steps).read_again(1).records[-1].headers) for steps in ([], [router])]
    assert [mark and mark.routed for mark in marks] == [False, True]


def test_a_carrier_finds_the_table_that_is_named_after_its_source(tmp_path: Path) -> None:
    assert Table().read_again().copied(tmp_path, (), {"table.name.format": "${source.table}"}) == 0


def test_a_carrier_is_only_a_tombstone_unless_the_topic_has_none() -> None:
    assert [record.value for record in Table().read_again().sent()[2:]] == [None]
    without = Table(settings={"tombstones.on.delete": "false"}).read_again()
    assert [record.value["op"] for record in without.records[2:]] == ["d"]


def test_a_transform_that_rejects_deletes_does_not_fail_for_a_carrier() -> None:
    assert len(Table([UNWRAP, ("ValueToKey", {"fields": "id"})]).read_again().sent()) == 2


@pytest.mark.parametrize(
    ("steps", "settings"),
    [
        ([REWRITE], {"pk.mode": "kafka"}),
        ([REWRITE, (f"{MINE}rebuilt", {})], {"pk.mode": "kafka"}),
        ([], {"pk.mode": "none", "insert.mode": "insert"}),
        ([], {"pk.mode": "record_value", "pk.fields": "ts_ns"}),
        ([("ExtractNewRecordState", {"add.fields": "op"})], {"pk.mode": "record_value", "pk.fields": "id,__op"}),
        ([UNWRAP, ("InsertField$Value", {"offset.field": "at"})], {"pk.mode": "record_value", "pk.fields": "id,at"}),
    ],
)
def test_a_history_table_gets_no_row_twice(tmp_path: Path, steps: Steps, settings: dict[str, str]) -> None:
    assert Table().read_again(1, 2).copied(tmp_path, steps, NAMED | settings | {"delete.enabled": "false"}) == 2


def test_an_outbox_publishes_no_event_twice_and_without_its_tables_headers() -> None:
    table = Table([("EventRouter", {})]).read_again(1, 2)
    table.history.renamed(TABLE, "old", "new", 1)
    table.records += table.events.create([3, *"abc"], table.source)
    headers = [dict(record.headers) for record in table.sent()]
    assert [of_event["id"] for of_event in headers] == [b"1", b"2", b"3"]
    assert not [name for of_event in headers for name in of_event if name.startswith("moldau.")]


@pytest.mark.parametrize(("is_taken", "offsets"), [(False, [0, 1]), (True, [0, 1, 2, 3])])
def test_other_sinks_get_repeated_rows_only_if_they_take_them(is_taken: bool, offsets: list[int]) -> None:
    settings = JSON | {"name": "f", "connector.class": "FileStreamSink", "file": "out", "topics": TOPIC}
    config = validate_config(settings, WorkerSettings({}))
    counts = Counter[str]()
    messages: list[Any] = [
        Message(topic=TOPIC, partition=0, offset=offset, key=sent.key, value=sent.value, headers=list(sent.headers))
        for offset, sent in enumerate(Table().read_again(1, 2).read_again().sent())
    ]
    repeated = RepeatedRows("f", lambda _: is_taken, counts)
    conversion = SinkConversion(config, Chain(()), takes_rows=False, tolerates=False, repeated=repeated)
    with config.open_converters({}):
        batch = conversion.convert(messages, {TopicPartition(TOPIC, 0): len(messages)})
    assert [record.offset for record in batch.records] == [message.offset() for message in batch.sources] == offsets
    assert counts["skipped_repeated_rows"] == 4 - len(offsets)


@pytest.mark.parametrize(
    ("steps", "is_sent"),
    [
        ([UNWRAP], True),
        ([UNWRAP, ("MaskField$Value", {"fields": "payload"})], False),
        ([UNWRAP, ("MaskField$Value", {"fields": "aggregateid"})], True),
        ([UNWRAP, ("ReplaceField$Value", {"include": "id"})], False),
        ([("ReplaceField$Value", {"exclude": "after"})], False),
        ([("TimezoneConverter", {"converted.timezone": "+02:00"})], True),
    ],
)
def test_an_exact_text_passes_only_transforms_that_keep_its_field(steps: Steps, is_sent: bool) -> None:
    table = Table(steps)
    table.records = table.events.create(InexactRow([1, "a", "b", None], {3: "{{1}}"}), table.source)
    # The header names the value that the record has, which for a required field is not null.
    assert find_texts(table.sent()[0].headers) == ({"payload": ("", "{{1}}")} if is_sent else {})


@pytest.mark.parametrize(
    ("settings", "is_taken"), [({}, True), ({"key.ignore": "true"}, False), ({"topic.key.ignore": TOPIC}, False)]
)
def test_elasticsearch_takes_repeated_rows_if_keys_are_its_ids(settings: dict[str, str], is_taken: bool) -> None:
    sink = ElasticsearchSink("e", {"connection.url": "http://127.0.0.1:1", **settings})
    assert sink.takes_repeated_rows(TOPIC) is is_taken


@pytest.mark.slow
def test_a_stream_skips_repeated_rows_and_a_table_only_carriers(caplog: pytest.LogCaptureFixture) -> None:
    app = App("shop")
    app.stream(TOPIC).to("events")
    app.stream(TOPIC, repeated_rows=True).to("all")
    app.table(TOPIC, name="rows").to("latest")
    driver = TestDriver(app)
    table = Table(settings={"tombstones.on.delete": "false"}).read_again(1, 2, 3).read_again()
    for record in table.sent(converters("plain JSON")):
        driver.send(TOPIC, record.value, key=record.key, headers=record.headers)
    assert [len(driver.read(topic)) for topic in ("events", "all")] == [2, 5]
    assert len({record.key for record in driver.read("latest")}) == 3
    assert driver.dropped == {"repeated": 3}
    assert caplog.text.count("this program keeps the rows that were deleted") == 2


@pytest.mark.parametrize(
    ("step", "is_rejected", "warns"),
    [
        (("MaskField$Value", {"fields": "email"}), True, False),
        (("MaskField$Value", {"fields": "email,address"}), False, False),
        (("ReplaceField$Value", {"renames": "email:contact"}), False, True),
    ],
)
def test_a_renamed_column_does_not_escape_a_transform_unnoticed(caplog, step, is_rejected, warns):
    headers = [("moldau.renames", b'[["email", "mail", 1], ["mail", "address", 2]]')]
    result = Chain(build_steps(transforms([step]))).apply([Record(TOPIC, {"address": "a@b"}, headers=headers)])
    assert ["renamed email to address" in rejection.why for rejection in result.rejected.values()] == [
        True
    ] * is_rejected
    assert ("renamed email to address" in caplog.text) == warns


def test_a_renamed_column_does_not_escape_timezone_converter_unnoticed(caplog):
    table = Table([("TimezoneConverter", {"converted.timezone": "+02:00", "include.list": "source:t:created"})])
    table.history.renamed(TABLE, "created", "payload", 1)
    table.read_again(1).sent()
    assert "renamed created to payload" in caplog.text


@pytest.mark.parametrize(("kind", "per_second"), [("Timestamp", 10**3), ("MicroTimestamp", 10**6)])
def test_timestamp_converter_takes_the_unit_of_a_captured_column(kind, per_second):
    step = ("TimestampConverter$Value", {"field": "at", "target.type": "string", "format": "yyyy-MM-dd"})
    schema = Schema("struct", fields={"at": schemas.semantic("int64", f"time.{kind}")})
    result = Chain(build_steps(transforms([step]))).apply(
        [Record(TOPIC, {"at": 86_400 * per_second}, value_schema=schema)]
    )
    assert result.records[0].value == {"at": "1970-01-02"}


def test_an_outbox_warns_of_the_repeated_rows_that_it_skips(caplog):
    assert len(Table([("EventRouter", {})]).read_again(1, 2).sent()) == 2
    assert caplog.text.count("that are captured again") == 1
