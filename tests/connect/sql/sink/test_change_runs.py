"""Change events that are written by column give the same tables, rejections and offsets as normal records."""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from typing import Any

import pytest
from confluent_kafka import Message

from moldau.connect import BadRecords
from moldau.connect.change_runs import parts_of
from moldau.connect.converters.types_header import CAPTURE_HEADER, unpack_types
from moldau.connect.records import TopicPartition
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.sink import change_columns
from moldau.connect.runtime.sink.sink_conversion import SinkConversion
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.sql.postgresql import dialect
from moldau.connect.sql.sink.row_writer import RowWriter
from moldau.serialization.changes.headers import TYPES_HEADER, VALUES_HEADER
from moldau.serialization.changes.placeholder import PLACEHOLDER
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from tests.connect.converters.captured import CONFLUENT, DEBEZIUM, converters
from tests.connect.sql.conftest import Target
from tests.support.scale import seed_range

ROW = {"id": "int32", "a": "int64?", "note": "string?", "price": {"type": "decimal?", "scale": 2}, "day": "Date?"}
KEY = {"key": {"type": "struct", "name": "t.Key", "fields": {"id": "int32"}}}
TYPES = json.dumps(KEY | {"value": {"envelope": "t", "source": "postgresql", "row": ROW}}).encode()
ENVELOPE = unpack_types(TYPES).value.fields
SOURCE = dict.fromkeys(ENVELOPE["source"].fields) | {"connector": "postgresql", "name": "db", "table": "t"}
TABLE = "CREATE TABLE t (id int PRIMARY KEY, a {}, note text, price decimal(9,2), day date)"
PLAIN = TABLE.format("bigint")
CHILDREN = """INSERT INTO t (id) VALUES (1), (2), (3);
    CREATE TABLE u (id int, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE); INSERT INTO u SELECT id FROM t"""
TRIGGERS = {
    "postgresql": """CREATE OR REPLACE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN INSERT INTO u SELECT count(*), NEW.id, NEW.a FROM u; RETURN NEW; END $$;
        CREATE TRIGGER noted AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION noted()""",
    "mariadb": "CREATE TRIGGER n AFTER UPDATE ON t FOR EACH ROW INSERT INTO u SELECT count(*), NEW.id, NEW.a FROM u",
}
CASES = {
    "new table": ("SELECT 1", CONFLUENT | converters("plain JSON")),
    "narrow column": (TABLE.format("smallint NOT NULL"), DEBEZIUM),
    "unique index": (TABLE.format("bigint UNIQUE"), DEBEZIUM),
    "check": (TABLE.format("bigint CHECK (a > 1)"), DEBEZIUM),
    "foreign key": (f"{PLAIN}; {CHILDREN}", DEBEZIUM),
    "trigger": (PLAIN + "; CREATE TABLE u (n int, id int, a bigint); {trigger}", DEBEZIUM),
    "no deletes": (PLAIN, DEBEZIUM | {"delete.enabled": "false", "field.exclude.list": "day"}),
    "named by source": (PLAIN, DEBEZIUM | {"table.name.format": "${source.table}", "truncate.enabled": "true"}),
}

Event = tuple[bytes | None, bytes | None, list[tuple[str, bytes]]]  # a key, a value and headers
on_both = pytest.mark.parametrize("target", ["postgresql", "mariadb"], indirect=True)


def event(operation: str | None, key: int | None, *headers: Any, source: Any = SOURCE, **fields: Any) -> Event:
    """Return a change event as the capture writes it. The operation None gives a tombstone."""
    row = {"before" if operation == "d" else "after": dict.fromkeys(ROW) | {"id": key} | fields}
    value = operation and json.dumps(dict.fromkeys(ENVELOPE) | row | {"op": operation, "source": source}).encode()
    types = (TYPES_HEADER, TYPES if operation else json.dumps(KEY).encode())
    return json.dumps({"id": key}).encode(), value, [(CAPTURE_HEADER, b"postgresql"), types, *headers]


UNUSUAL = {
    "truncate": [(None, *event("t", None)[1:])],
    "null key": [event("c", None)],
    "wrong type": [event("u", 1, a=True)],
    "wrong scale": [event("u", 1, price=1.234)],
    "further field": [event("u", 1, more=1)],
    "other table": [event("c", 1, source=SOURCE | {"table": "v"})],
    "changed key": [event("c", 1, ("__debezium.oldkey", b'{"id":2}'))],
    "exact values": [event("u", 1, (VALUES_HEADER, b'[[["value","after","a"],7]]'))] * 9,
}


def random_events(chance: random.Random) -> list[Event]:
    events: list[Event] = []
    while len(events) < 60:
        key = chance.randrange(15)
        operation = chance.choice("rcuuud")
        fields = {
            "a": chance.choice([None, 2**40, *range(60)]),
            "note": chance.choices([None, "", "ä'\\\n", PLACEHOLDER], [3, 3, 3, 2])[0],
            "price": chance.choice([None, 5, -0.1, 12.34]),
            "day": chance.choice([None, -1, 20_000]),
        }
        events.append(event(operation, key, **fields))
        events += [event(None, key)] * (operation == "d" and chance.random() < 0.8)
        events += [event(None, chance.randrange(15))] * (chance.random() < 0.05)
        events += chance.choice(list(UNUSUAL.values())) * (chance.random() < 0.03)
    return events


def messages_of(events: Sequence[Event]) -> list[Any]:
    """Return messages that switch between two partitions after every 20 events."""
    messages = [
        Message(topic="t", partition=offset // 20 % 2, offset=offset, key=key, value=value, headers=headers)
        for offset, (key, value, headers) in enumerate(events)
    ]
    change_columns.share_headers(messages)
    assert [message.headers() for message in messages] == [headers for _, _, headers in events]
    return messages


def converted(messages: Sequence[Any], settings: dict[str, str], *, by_column: bool = True) -> Any:
    config = validate_config({"name": "sink", "connection.url": "jdbc:sqlite:x.db", **settings}, WorkerSettings({}))
    config.key_converter.exact_numbers = config.value_converter.exact_numbers = True
    conversion = SinkConversion(config, config.make_chain(), takes_rows=False, tolerates=True)
    if not by_column:
        conversion._runs = None
    return conversion.convert(messages, {TopicPartition("t", one.partition()): one.offset() + 1 for one in messages})


def outcome(target: Target, definition: str, settings: dict[str, str], events: Sequence[Event], by_column: bool) -> Any:
    """Write the events, skipping bad ones. Return the tables' rows, the rejections, the offsets and the counters."""
    if target.server:
        target.server.emptied()
    else:
        target.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    target.sql(f"{definition.format(trigger=TRIGGERS[target.kind])}; CREATE TABLE IF NOT EXISTS u (id int)")
    sink: Any = validate_config({"name": "sink", "connection.url": target.url, **settings}, WorkerSettings({})).make()
    sink.skips_bad_records = True
    messages = messages_of(events)
    rejected = []
    try:
        sink.start()
        sink.open([TopicPartition("t", 0), TopicPartition("t", 1)])
        try:
            sink.put(converted(messages, settings, by_column=by_column).records)
        except BadRecords as bad:
            rejected = sorted(bad.reasons)
            good = [message for message in messages if message.offset() not in rejected]
            sink.put(converted(good, settings, by_column=by_column).records)
    finally:
        sink.stop()
    offsets = target.sql("SELECT next_offset FROM moldau_connect_offsets WHERE topic = 't' ORDER BY 1")
    return *(target.sql(f"SELECT * FROM {table} ORDER BY 1") for table in "tu"), rejected, offsets, sink.counts


@pytest.fixture(autouse=True)
def written_runs(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Allow short runs, and collect whether each run was written by column."""
    results = []
    write_run = RowWriter.write_run
    monkeypatch.setattr(change_columns, "_RUN_MESSAGES_MIN", 3)
    monkeypatch.setattr(change_columns, "_INNER_RUN_MESSAGES_MIN", 3)
    monkeypatch.setattr(dialect, "_STAGE_ROWS", 4)
    monkeypatch.setattr(RowWriter, "write_run", lambda *arguments: results.append(write_run(*arguments)) or results[-1])
    return results


@on_both
@pytest.mark.parametrize("case", CASES)
def test_both_paths_store_and_reject_the_same(target: Target, case: str, written_runs: list[bool]) -> None:
    for seed in seed_range("change_runs", test=1, prove=200):
        # Their header makes the first events a run of their own, which every table takes.
        events = [event("r", key, ("__debezium.context.runId", b"1"), a=100 + key) for key in range(20)]
        events += random_events(random.Random(f"{case} {seed}"))
        fast, simple = (outcome(target, *CASES[case], events, by_column) for by_column in (True, False))
        assert fast == simple, f"seed {seed}"
    assert any(written_runs)


def test_an_omitted_large_value_is_kept(postgresql: Target, written_runs: list[bool]) -> None:
    events = [event("u", 2, note=PLACEHOLDER), event("c", 1, note="long"), event("d", 2)]
    events += [event("u", 1, note="longer"), event("u", 1, a=5, note=PLACEHOLDER), event("c", 3, note=PLACEHOLDER)]
    rows = outcome(postgresql, PLAIN, DEBEZIUM, events, True)[0]
    assert [row[:3] for row in rows] == [(1, 5, "longer"), (3, None, PLACEHOLDER)]
    assert written_runs == [True]


def test_a_new_snapshot_deletes_only_the_rows_that_it_lacks(postgresql: Target, written_runs: list[bool]) -> None:
    reading, last, read = (SnapshotMark(5, "t", SnapshotState(name), 20).header for name in ("reading", "last", "read"))
    events = [event("c", key) for key in range(20)]
    events += [event("r", key, reading if key < 29 else last) for key in range(10, 30)]
    events += [event("c", key, read) for key in range(30, 35)]
    assert [row[0] for row in outcome(postgresql, PLAIN, DEBEZIUM, events, True)[0]] == list(range(10, 35))
    assert written_runs == [True, True]


def test_a_run_does_not_hide_a_late_partition_from_a_snapshot(postgresql: Target) -> None:
    last = SnapshotMark(5, "t", SnapshotState.LAST, 1).header
    events = [event("c", 0), event("r", 1, last), *(event("c", key) for key in range(2, 30))]
    assert [row[0] for row in outcome(postgresql, PLAIN, DEBEZIUM, events, True)[0]] == list(range(1, 20))


def test_a_table_name_may_depend_on_any_field_of_the_source(postgresql: Target) -> None:
    events = [event("c", key, source=SOURCE | {"origin": origin}) for key, origin in enumerate("ttvt")]
    rows = outcome(postgresql, PLAIN, DEBEZIUM | {"table.name.format": "${source.origin}"}, events, True)[0]
    assert [row[0] for row in rows] == [0, 1, 3]


def test_a_key_that_is_stored_as_text_stays_text(postgresql: Target) -> None:
    table = """CREATE TABLE t (id text PRIMARY KEY); INSERT INTO t VALUES ('{{"id":0}}')"""
    events = [event("c", key) for key in range(4)]
    rows = outcome(postgresql, table, DEBEZIUM | {"primary.key.fields": "id"}, events, True)[0]
    assert [row[0] for row in rows] == [f'{{"id":{key}}}' for key in range(4)]


@pytest.mark.parametrize("kind", UNUSUAL)
def test_an_unusual_event_stays_a_normal_record(kind: str) -> None:
    messages = messages_of([*[event("c", 5)] * 10, *UNUSUAL[kind]])
    records = converted(messages, DEBEZIUM).records
    *with_runs, (normal, _) = parts_of(records)
    assert with_runs
    assert normal[-1].offset == len(messages) - 1
    assert list(records) == converted(messages, DEBEZIUM, by_column=False).records


def test_a_retry_reuses_the_records_of_a_run() -> None:
    (_, run), _ = parts_of(converted(messages_of([event("c", 5)] * 10), DEBEZIUM).records)
    assert run is not None
    assert run.records() is run.records()


@pytest.mark.parametrize("value", [b"", b"{", event("c", 1)[1].replace(b'"version": null', b'"version": "\xff"')])
def test_only_an_unreadable_event_fails(value: bytes) -> None:
    key, _, headers = good = event("c", 1)
    batch = converted(messages_of([*[good] * 5, (key, value, headers), good]), DEBEZIUM)
    assert ([message.offset() for message, _ in batch.failures], len(batch.records)) == ([5], 6)


@pytest.mark.parametrize(("column", "runs"), [("bigint", 2), ("bigint GENERATED ALWAYS AS (id) STORED", 1)])
def test_generated_columns_end_the_decoding_of_runs(
    postgresql: Target, column: str, runs: int, written_runs: list[bool]
) -> None:
    postgresql.sql(TABLE.format(column))
    config = validate_config({"name": "sink", "connection.url": postgresql.url, **DEBEZIUM}, WorkerSettings({}))
    conversion = SinkConversion(config, config.make_chain(), takes_rows=False, tolerates=False)
    messages = messages_of([event("c", key, a=key) for key in range(10)])
    place = TopicPartition("t", 0)
    sink: Any = config.make()
    try:
        sink.start()
        sink.open([place])
        for end in (5, 10):
            sink.put(conversion.convert(messages[end - 5 : end], {place: end}).records)
    finally:
        sink.stop()
    assert (len(written_runs), postgresql.sql("SELECT sum(a) FROM t")) == (runs, [(45,)])
