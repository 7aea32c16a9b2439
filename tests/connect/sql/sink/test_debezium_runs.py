"""Debezium's events, from several tables and partitions, give the same results in bulk as in normal records."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from itertools import compress
from typing import Any, NamedTuple

import pytest
from confluent_kafka import Message
from msgspec import structs

from moldau.connect import BadRecords
from moldau.connect.change_runs import SOURCE_NAMES, parts_of
from moldau.connect.converters.types_header import unpack_types
from moldau.connect.records import Schema, TopicPartition
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.sink import change_columns
from moldau.connect.runtime.sink.event_readers import base
from moldau.connect.runtime.sink.sink_conversion import SinkConversion
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.sql.postgresql import dialect
from moldau.connect.sql.sink.row_writer import RowWriter
from moldau.serialization.changes.placeholder import PLACEHOLDER
from tests.connect.converters.captured import DEBEZIUM, converters
from tests.connect.sql.conftest import Target
from tests.support.scale import seed_range

KEY, ENVELOPE = unpack_types(b"""{
    "key": {"type": "struct", "name": "t.Key", "fields": {"id": "int32"}},
    "value": {"envelope": "t", "source": "postgresql", "row": {"id": {"type": "int32", "default": 0}, "a": "int64?",
        "note": {"type": "string?", "default": "none"}, "price": {"type": "decimal?", "scale": 2}, "day": "Date?",
        "at": "MicroTimestamp?", "paid": "timestamp?", "ratio": "double?", "data": "bytes?",
        "tags": {"type": "array?", "items": "string"}, "amount": "VariableScaleDecimal?"}}
}""")
ROW = ENVELOPE.fields["after"]
WIDER_ROW = structs.replace(ROW, fields={**ROW.fields, "added": Schema("int32", default=7)})
WIDER = structs.replace(ENVELOPE, fields={**ENVELOPE.fields, "before": WIDER_ROW, "after": WIDER_ROW})
SOURCE = dict.fromkeys(ENVELOPE.fields["source"].fields) | {"version": "3.7.0.Final", "connector": "postgresql"}
SOURCE |= {"name": "db", "ts_ms": 1_790_000_000_000, "db": "shop", "schema": "public", "snapshot": "false"}
VALUES = {
    "a": [0, 5, 2**40],
    "note": ["", "ä'\\\n", PLACEHOLDER],
    "day": [-1, 20_000],
    "ratio": [0.1, 2.0, float("inf")],
    "data": [b"", b"\0\xff\1"],
    "tags": [[], ["x", "y"], [PLACEHOLDER]],
}
# JSON without schemas makes these values ambiguous.
TYPED_VALUES = {
    "price": [Decimal("5.00"), Decimal("-0.10")],
    "at": [1_790_000_000_000_001],
    "paid": [datetime(2027, 1, 2, tzinfo=UTC)],
    "amount": [{"scale": 1, "value": b"\x0f"}],
}
TABLES = """CREATE TABLE t (id int PRIMARY KEY, a bigint CHECK (a >= 0), note text, price decimal(9,2), day date,
    at timestamp, paid timestamptz, ratio float8, data bytea, tags text[], amount numeric);
    CREATE TABLE u (LIKE t INCLUDING ALL);"""
FOREIGN_KEY = TABLES + "ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES u"
TRIGGER = """CREATE FUNCTION counted() RETURNS trigger LANGUAGE plpgsql AS
    $$ BEGIN NEW.a = (SELECT count(*) FROM u); RETURN NEW; END $$;
    CREATE TRIGGER counted BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION counted()"""
FORMATS = ("plain JSON", "JsonConverter", "AvroConverter", "JsonSchemaConverter")
CASES = {
    "existing tables": (TABLES, {}),
    "new tables": ("", {}),
    "named by source": (TABLES, {"table.name.format": "${source.table}"}),
    "no deletes": (TABLES, {"delete.enabled": "false"}),
}
PLACES = [TopicPartition(topic, partition) for topic in "tu" for partition in range(3)]


class Event(NamedTuple):
    topic: str
    key: int
    operation: str | None  # None for a tombstone
    fields: dict[str, Any] | None = None
    source: dict[str, Any] | None = None
    headers: Sequence[tuple[str, bytes]] = ()


def random_events(chance: random.Random, form: str, count: int) -> Iterator[Event]:
    """Yield events of two tables. Each partition meets an added column at another time."""
    for number in range(count):
        topic = chance.choice("tu")
        key = chance.randrange(30)
        choices = VALUES | TYPED_VALUES if form != "plain JSON" or chance.random() < 0.01 else VALUES
        fields = {name: chance.choice([None, *values]) for name, values in choices.items()}
        if form == "JsonSchemaConverter":  # It cannot write infinity.
            fields["ratio"] = 0.5
        if number > count * (0.5 + key % 3 / 10):
            fields["added"] = number
        if chance.random() < 0.01:
            fields |= chance.choice([{"a": -1}, {"note": "\0"}])
        source = {"lsn": number, "sequence": chance.choice([None, "[1]", "[2]", "ä" * 70])}
        if chance.random() < 0.02:
            yield Event(
                topic,
                key,
                operation="d",
                fields=fields,
                source=source,
                headers=[("__debezium.newkey", b'{"id":%d}' % (key + 30))],
            )
            yield Event(
                topic,
                key=key + 30,
                operation="c",
                fields=fields,
                source=source,
                headers=[("__debezium.oldkey", b'{"id":%d}' % key)],
            )
            continue
        operation = chance.choice([*"rcuuuud", None])
        yield Event(topic, key, operation, fields, source, [("traceparent", b"%d" % number)])
        if operation == "d":
            yield Event(topic, key, None)


def config_of(settings: dict[str, str], url: str = "jdbc:sqlite:x.db") -> Any:
    config = validate_config({"name": "sink", "connection.url": url, **DEBEZIUM, **settings}, WorkerSettings({}))
    config.key_converter.exact_numbers = config.value_converter.exact_numbers = True
    return config


def messages_of(events: Sequence[Event], config: Any) -> list[Any]:
    messages = []
    for offset, (topic, key, operation, fields, source, headers) in enumerate(events):
        row = dict.fromkeys(ROW.fields) | {"id": key} | (fields or {})
        value = dict.fromkeys(ENVELOPE.fields) | {"before" if operation == "d" else "after": row, "op": operation}
        value["source"] = SOURCE | {"table": topic} | (source or {})
        # Each version has its own subject, so that the registry checks no compatibility.
        encode = config.value_converter.for_topic(f"{topic}{len(row)}").encode
        content = operation and encode(value, WIDER if "added" in row else ENVELOPE)
        encoded_key = config.key_converter.for_topic(topic).encode({"id": key}, KEY)
        messages.append(
            Message(topic=topic, partition=key % 3, offset=offset, key=encoded_key, value=content, headers=[*headers])
        )
    return messages


def conversion_of(config: Any, *, in_bulk: bool) -> Any:
    """Return a function that converts a batch of messages."""
    conversion = SinkConversion(config, config.make_chain(), takes_rows=False, tolerates=True)
    if not in_bulk:
        conversion._runs = None
    return lambda messages: conversion.convert(
        messages, {TopicPartition(message.topic(), message.partition()): message.offset() + 1 for message in messages}
    )


def outcome(target: Target, definition: str, settings: dict[str, str], events: Sequence[Event], in_bulk: bool) -> Any:
    """Write the events in batches of 40, skipping bad ones. Return the tables, rejections, offsets and counters."""
    target.sql(f"DROP SCHEMA public CASCADE; CREATE SCHEMA public; {definition}")
    config = config_of(settings, target.url)
    sink = config.make()
    sink.skips_bad_records = True
    rejected = []
    with config.open_converters({}):
        messages = messages_of(events, config)
        convert = conversion_of(config, in_bulk=in_bulk)
        try:
            sink.start()
            sink.open(PLACES)
            for start in range(0, len(messages), 40):
                batch = messages[start : start + 40]
                while batch:
                    try:
                        sink.put(convert(batch).records)
                        break
                    except BadRecords as bad:
                        rejected += [(batch[index].offset(), reason) for index, reason in bad.reasons.items()]
                        batch = [message for index, message in enumerate(batch) if index not in bad.reasons]
        finally:
            sink.stop()
    rows = [target.sql(f"SELECT to_jsonb({table})::text FROM {table} ORDER BY id") for table in "tu"]
    types = target.sql("SELECT attname, atttypid FROM pg_attribute WHERE attrelid = 't'::regclass ORDER BY 1")
    offsets = target.sql("SELECT next_offset FROM moldau_connect_offsets WHERE topic IN ('t', 'u') ORDER BY 1")
    return rows, types, rejected, offsets, sink.counts


def assert_same(*arguments: Any) -> None:
    assert outcome(*arguments, True) == outcome(*arguments, False)


@pytest.fixture
def short_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_columns, "_RUN_MESSAGES_MIN", 2)
    monkeypatch.setattr(change_columns, "_INNER_RUN_MESSAGES_MIN", 2)
    monkeypatch.setattr(dialect, "_STAGE_ROWS", 6)


@pytest.fixture
def in_bulk(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count each topic's messages that are written from columns."""
    counts: Counter[str] = Counter()
    write_run = RowWriter.write_run

    def counted(writer: RowWriter, name: Any, first: Any, run: Any, unchanged: Any) -> bool:
        is_written = write_run(writer, name, first, run, unchanged)
        counts[first.topic] += run.size * is_written
        return is_written

    monkeypatch.setattr(RowWriter, "write_run", counted)
    return counts


@pytest.mark.usefixtures("short_runs")
@pytest.mark.parametrize(
    ("form", "case"), [*((form, "existing tables") for form in FORMATS[1:]), *zip(FORMATS, CASES, strict=True)]
)
def test_both_paths_store_and_reject_the_same(
    postgresql: Target, registry: str, form: str, case: str, in_bulk: Counter[str]
) -> None:
    definition, settings = CASES[case]
    for seed in seed_range("debezium_runs", test=1, prove=200):
        print(f"seed {seed}")
        events = list(random_events(random.Random(f"{form} {case} {seed}"), form, 150))
        assert_same(postgresql, definition, converters(form, registry) | settings, events)
    assert in_bulk.total() > 20


@pytest.mark.parametrize(
    ("definition", "operations", "fields"),
    [
        (TABLES, ["c", "u", "d", None], {}),
        (TABLES, ["d", None], {}),
        (TABLES, "u", {"note": PLACEHOLDER}),
        (FOREIGN_KEY, "cd", {}),
    ],
    ids=["mixed", "only deletes", "no complete row", "foreign key"],
)
def test_a_small_batch_of_interleaved_tables_is_written_in_bulk(
    postgresql: Target, definition: str, operations: Any, fields: Any, in_bulk: Counter[str]
) -> None:
    events = [Event(topic, key, operations[key % len(operations)], fields) for key in range(12) for topic in "ut"]
    assert_same(postgresql, definition, converters("plain JSON"), events)
    assert in_bulk == {"t": 11, "u": 11}


@pytest.mark.parametrize(
    ("definition", "settings"),
    [(TABLES + TRIGGER, {}), (FOREIGN_KEY, {"moldau.replica.mode": "never"}), (TABLES, {"table.name.format": "t"})],
    ids=["trigger", "checked foreign key", "shared table"],
)
def test_topics_keep_their_order_where_it_matters(postgresql: Target, definition: str, settings: Any) -> None:
    events = [Event(topic, key, "c", {"note": topic}) for key in range(30) for topic in "ut"]
    assert_same(postgresql, definition, converters("plain JSON") | settings, events)


@pytest.mark.parametrize(
    ("definition", "fields"),
    [("", {"note": "late"}), (TABLES, {"at": 5}), (TABLES, {"amount": {"scale": 1, "value": b"1"}})],
    ids=["late column", "ambiguous time", "decimal"],
)
def test_untyped_values_after_the_first_event_are_examined(postgresql: Target, definition: str, fields: Any) -> None:
    events = [Event(topic, key, "c", fields if key == 5 else {"a": 1}) for topic in "tu" for key in range(10)]
    assert_same(postgresql, definition, converters("plain JSON"), events)


def test_only_a_lagging_partition_gets_the_default_of_an_added_column(postgresql: Target) -> None:
    with_column = [Event("t", 3 * key + key % 2, "c", {"added": 1}) for key in range(40)]
    without_column = [Event("t", key, "c") for key in range(300, 320)]
    assert_same(postgresql, TABLES, converters("JsonConverter"), with_column + without_column)


def test_ordinary_avro_metadata_is_not_decoded(registry: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(base, "event_reader", lambda _: lambda _: pytest.fail("the whole event was decoded"))
    config = config_of(converters("AvroConverter", registry))
    with config.open_converters({}):
        messages = messages_of([Event("t", key, "c", source={"lsn": 99**key}) for key in range(9)], config)
        assert parts_of(conversion_of(config, in_bulk=True)(messages).records)[0][1].size == 8


@pytest.mark.slow
@pytest.mark.usefixtures("short_runs")
@pytest.mark.parametrize("form", FORMATS[:3])
def test_a_damaged_message_joins_a_run_only_with_the_values_of_its_record(registry: str, form: str) -> None:
    config = config_of(converters(form, registry))
    joined = 0
    with config.open_converters({}):
        convert = conversion_of(config, in_bulk=True)
        for seed in seed_range("damaged_events", test=400, prove=100_000):
            chance = random.Random(seed)
            messages = messages_of(
                [Event("t", 1, "c"), next(random_events(chance, form, 1))._replace(topic="t")], config
            )
            content = bytearray(messages[1].value() or messages[1].key())
            place = chance.randrange(max(5, len(content) - 800), len(content))
            content[place : place + chance.randrange(3)] = [chance.choice(b'\0\1\2\x80\xff"19.e} d')]
            (messages[1].set_value if messages[1].value() else messages[1].set_key)(bytes(content))
            if (run := parts_of(convert(messages).records)[0][1]) is None:
                continue
            joined += 1
            (record,) = run.records()
            event = record.value or run.first.value | {"op": None}
            assert (run.operations, run.keys) == ([event["op"]], {"id": [record.key["id"]]}), seed
            assert all(event["source"][name] == run.first.value["source"][name] for name in SOURCE_NAMES), seed
            rows = list(compress([event["after"]], run.has_row))
            assert repr(run.rows) == repr({name: [row[name] for row in rows] for name in ROW.fields}), seed
    assert joined > 10
