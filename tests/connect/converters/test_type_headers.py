"""The headers that carry what a format loses, and records that come without them."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from moldau.connect.cdc import schemas
from moldau.connect.cdc.events import Column, TableEvents
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.cdc.postgresql.source_info import SOURCE, Provenance, source_info
from moldau.connect.connector import BadRecords
from moldau.connect.converters.bit_strings import BitString
from moldau.connect.converters.types_header import RecordTypes, pack_types, unpack_types
from moldau.connect.records import Schema, SourceRecord
from moldau.serialization.changes.headers import TYPES_HEADER
from moldau.serialization.errors import SchemaRejected
from moldau.serialization.registry_client import RegistryClient, RegistryRejected
from tests.connect.converters.captured import (
    CAPTURE,
    CONFLUENT,
    CONVERTERS,
    DEBEZIUM,
    UNWRAP,
    WITH_REGISTRY,
    converters,
    decoded,
    encoded,
    write,
)
from tests.connect.matrices import prove_off_diagonal
from tests.connect.sql.conftest import Target
from tests.support.scale import prove_after_first

PRICE = Schema("decimal", True, scale=2, parameters={"connect.decimal.precision": "8"})
NO_TYPES = {"moldau.types.header": "false"}
Columns = Mapping[str, tuple[Schema, Any]]


@pytest.fixture
def sqlite(tmp_path: Path) -> Target:
    return Target(f"jdbc:sqlite:{tmp_path / 'a.db'}")


def changes(columns: Columns, key: Sequence[str] = ("id",), *, deletes: bool = False) -> list[SourceRecord]:
    """The insert of a row with the id 7, and maybe its delete."""
    columns = {"id": (schemas.INT32, 7), **columns}
    connector = PostgresSource(
        "c", {name: value for name, value in CAPTURE.items() if name not in ("name", "connector.class")}
    )
    table = TableId("public", "t")
    row = [value for _, value in columns.values()]
    events = TableEvents(connector, table, [Column(name, schema) for name, (schema, _) in columns.items()], key, SOURCE)
    source = source_info(connector, table, Provenance(1, 2), 3)
    return [*events.create(row, source), *(events.delete(row, source) if deletes else ())]


def of_debezium(records: Sequence[SourceRecord], settings: Mapping[str, str]) -> list[SourceRecord]:
    """Encoded records without any header."""
    return [structs.replace(record, headers=()) for record in encoded(records, {**settings, **NO_TYPES})]


STORED = (
    b'{"key":{"type":"struct","name":"db.public.t.Key","fields":{"id":"int32"}},'
    b'"value":{"envelope":"db.public.t","source":"postgresql","row":{"id":"int32","day":"Date",'
    b'"price":{"type":"decimal?","scale":2,"parameters":{"connect.decimal.precision":"8"},"default":"AJY="}}}}'
)


def test_the_header_keeps_its_stored_form() -> None:
    price = structs.replace(PRICE, default=Decimal("1.50"))
    [record] = changes({"day": (schemas.DATE, 1), "price": (price, None)})
    assert dict(encoded([record], {})[0].headers)[TYPES_HEADER] == STORED
    key, value = unpack_types(STORED)
    assert value is not None
    assert (key, value.fields["after"]) == (record.key_schema, record.value_schema.fields["after"])
    assert list(value.fields) == list(record.value_schema.fields)


def test_an_envelope_that_a_transform_changed_is_spelled_out() -> None:
    envelope = changes({})[0].value_schema
    changed = structs.replace(envelope, fields={"after": envelope.fields["after"], "source": schemas.STRING})
    assert unpack_types(pack_types(RecordTypes(None, changed))) == (None, changed)


@pytest.mark.parametrize("settings", [NO_TYPES, converters("JsonConverter")], ids=["turned off", "schemas"])
def test_no_header_is_sent_if_it_is_turned_off_or_not_needed(settings: dict[str, str]) -> None:
    assert TYPES_HEADER not in dict(encoded(changes({}), settings)[0].headers)


def test_the_header_leaves_the_key_and_the_value_as_they_were() -> None:
    records = changes({"price": (PRICE, Decimal("1.50")), "mask": (schemas.bits(9), BitString(b"\1", 4))})
    with_header = encoded(records, {})[0]
    without = encoded(records, NO_TYPES)[0]
    assert (with_header.key, with_header.value) == (without.key, without.value)
    assert json.loads(without.value)["after"] == {"id": 7, "price": 1.5, "mask": "AQ=="}


@pytest.mark.parametrize("after", [{"id": 7, "day": "Monday"}, {"id": 7, "weekday": 1}, {"id": 7.5, "day": 1}])
def test_a_header_that_no_longer_describes_the_value_is_ignored(after: dict[str, Any]) -> None:
    [record] = encoded(changes({"day": (schemas.DATE, 1)}), {})
    value = json.loads(record.value) | {"after": after}
    [read] = decoded([structs.replace(record, value=json.dumps(value).encode())], DEBEZIUM)
    assert (read.value, read.value_schema) == (value, None)


@pytest.mark.parametrize("header", [b"{", b'{"value":"Newer"}', b'{"value":{"type":"decimal","scale":"x"}}'])
def test_a_damaged_header_makes_a_bad_record_until_the_sink_ignores_it(header: bytes) -> None:
    record = structs.replace(encoded(changes({}), {})[0], headers=[(TYPES_HEADER, header)])
    with pytest.raises(ValueError, match=r"header moldau.types is damaged .* moldau.types.header=false"):
        decoded([record], DEBEZIUM)
    assert decoded([record], DEBEZIUM | NO_TYPES)[0].value["after"] == {"id": 7}


@pytest.mark.parametrize(
    "settings",
    [{"pk.fields": "k"}, {"transforms": "h", "transforms.h.type": "HoistField$Key", "transforms.h.field": "k"}],
    ids=["pk.fields", "HoistField"],
)
def test_a_sink_that_stores_the_text_of_keys_keeps_doing_so(sqlite: Target, settings: dict[str, str]) -> None:
    write(encoded(changes({}), {}), CONFLUENT | settings, sqlite.url, "t")
    assert sqlite.sql("SELECT k, id FROM t") == [('{"id":7}', 7)]


@pytest.mark.parametrize("key_fields", [{}, {"primary.key.fields": "id"}])
def test_the_text_key_of_an_event_without_types_is_read_as_fields(sqlite: Target, key_fields: dict[str, str]) -> None:
    records = of_debezium(changes({"name": (schemas.STRING, "John")}, deletes=True), {})
    write(records[:1], DEBEZIUM | key_fields, sqlite.url, "kept")
    write(records, DEBEZIUM | key_fields, sqlite.url, "deleted")
    assert (sqlite.sql("SELECT * FROM kept"), sqlite.sql("SELECT * FROM deleted")) == ([(7, "John")], [])


VARIABLE = {"scale": 1, "value": b"\x0f"}
AMBIGUOUS = {  # the field, and its column if the table exists
    "new bytes": ((schemas.BYTES, b"\0\1"), None),
    "new decimal": ((PRICE, Decimal("12.34")), None),
    "new decimal with its scale": ((schemas.VARIABLE_DECIMAL, VARIABLE), None),
    "time": ((schemas.MICRO_TIME, 60_000_000), "time"),
    "timestamp": ((schemas.MICRO_TIMESTAMP, 31_536_000_000_000), "timestamp"),
    "decimal": ((PRICE, Decimal("1234.56")), "decimal(8,2)"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("case", "flattened_by"), prove_off_diagonal(AMBIGUOUS, ["nobody", "source", "sink"]))
def test_an_ambiguous_value_without_types_is_rejected(sqlite: Target, case: str, flattened_by: str) -> None:
    field, column = AMBIGUOUS[case]
    if column:
        sqlite.sql(f"CREATE TABLE t (id int PRIMARY KEY, x {column})")
    own = converters("plain JSON")
    records = changes({"x": field})
    sent = encoded(records, own | NO_TYPES | UNWRAP) if flattened_by == "source" else of_debezium(records, own)
    with pytest.raises(BadRecords, match=r"x in t: .*value.converter"):
        write(sent, DEBEZIUM | own | (UNWRAP if flattened_by == "sink" else {}), sqlite.url, "t")


def test_a_number_without_types_gets_a_new_column_with_one_warning(
    sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    records = [*changes({"amount": (schemas.INT32, 15_000)}), *changes({"amount": (schemas.INT32, 19_849)})]
    write(of_debezium(records, {}), DEBEZIUM, sqlite.url, "t")
    assert sqlite.sql("SELECT * FROM t") == [(7, 19_849)]
    assert caplog.text.count("the columns of t are inferred") == 1


def test_a_time_in_protobuf_without_types_is_rejected(sqlite: Target, registry: str) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, x time)")
    own = converters("ProtobufConverter", registry)
    with pytest.raises(BadRecords, match="x in t: 60000000 could be milliseconds or microseconds"):
        write(of_debezium(changes({"x": (schemas.MICRO_TIME, 60_000_000)}), own), DEBEZIUM | own, sqlite.url, "t")


def test_a_value_without_types_is_written_if_its_column_tells_what_it_is(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, day date, raw blob, price decimal(8,2), amount int, at timestamp)")
    columns = {"day": (schemas.DATE, 19_849), "raw": (schemas.BYTES, b"\0"), "amount": (schemas.INT32, 19_849)}
    columns |= {"price": (schemas.VARIABLE_DECIMAL, VARIABLE), "at": (schemas.TIMESTAMP, 1_714_953_600_000)}
    write(of_debezium(changes(columns), {}), DEBEZIUM | UNWRAP, sqlite.url, "t")
    assert sqlite.sql("SELECT * FROM t") == [(7, "2024-05-06", b"\0", 1.5, 19_849, "2024-05-06 00:00:00")]


@pytest.mark.parametrize("converter", WITH_REGISTRY)
def test_values_that_a_format_lacks_reach_the_sink_under_scrubbed_names(converter: str, registry: str) -> None:
    own = converters(converter, registry)
    own |= {} if converter == "JsonSchemaConverter" else {"value.converter.scrub.invalid.names": "true"}
    numbers = Schema("array", True, items=schemas.optional(schemas.DOUBLE))
    texts = Schema("map", True, keys=schemas.STRING, items=schemas.optional(schemas.STRING))
    values = {"a b": (numbers, [None, math.inf]), "c d": (numbers, None), "e f": (texts, {"k": None})}
    values |= {"g h": (schemas.bits(9), BitString(b"\1", 4)), "i j": (schemas.DATE, 1)}
    [read] = decoded(encoded(changes(values), own), DEBEZIUM | own)
    after = list(read.value["after"].values())
    assert after == [7, [None, math.inf], None, {"k": None}, b"\1", 1]
    assert (after[4].length, [*read.value_schema.fields["after"].fields.values()][5]) == (4, schemas.DATE)


def test_events_without_types_can_still_be_stored_whole(sqlite: Target) -> None:
    records = encoded(changes({"day": (schemas.DATE, 19_849)}), NO_TYPES)
    write(records, CONFLUENT | {"moldau.envelopes": "store"}, sqlite.url, "t")
    assert sqlite.sql("SELECT op, json_extract(after, '$.day') FROM t") == [("c", 19_849)]


def test_a_text_column_gets_the_base64_of_bytes_with_or_without_types(sqlite: Target) -> None:
    for table, settings in (("typed", {}), ("untyped", NO_TYPES)):
        sqlite.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, raw text)")
        write(encoded(changes({"raw": (schemas.BYTES, b"\1")}), settings), DEBEZIUM, sqlite.url, table)
        assert sqlite.sql(f"SELECT raw FROM {table}") == [("AQ==",)]


@pytest.mark.parametrize("converter", CONVERTERS)
def test_logical_types_and_a_single_key_field_reach_the_sink(converter: str, registry: str) -> None:
    at = datetime(2024, 5, 6, 1, 2, 3, 4000, UTC)
    columns = {"day": (Schema("date"), at.date()), "clock": (Schema("time"), at.time())}
    columns |= {"at": (Schema("timestamp"), at), "price": (PRICE, Decimal("1.50"))}
    own = converters(converter, registry)
    extract = {"transforms": "key", "transforms.key.type": "ExtractField$Key", "transforms.key.field": "price"}
    [record] = changes(columns, key=["price"])
    [read] = decoded(encoded([record], own | extract), DEBEZIUM | own)
    assert (repr(read.key), read.value["after"]) == ("Decimal('1.50')", record.value["after"])


def test_the_headers_for_single_values_keep_their_stored_form(registry: str) -> None:
    tags = Schema("array", True, items=schemas.optional(schemas.STRING))
    records = changes({"tags": (tags, ["a", None]), "mask": (schemas.bits(9), BitString(b"\1", 4))})
    headers = dict(encoded(records, converters("ProtobufConverter", registry))[0].headers)
    assert headers["moldau.values"] == b'[[["value","after","tags"],["a",null]]]'
    assert headers["moldau.bits"] == b'[[["value","after","mask"],4]]'


WITH_DEFAULT = {"n": (Schema("int32", True, default=5), None)}
REWRITE = UNWRAP | {"transforms.unwrap.delete.tombstone.handling.mode": "rewrite"}
FLATTEN = {"transforms": "flat", "transforms.flat.type": "Flatten$Value"}


@pytest.mark.parametrize(
    ("transforms", "field", "expected"),
    [
        (REWRITE, "n", None),
        (FLATTEN, "after.n", None),
        (REWRITE | {"transforms.unwrap.replace.null.with.default": "true"}, "n", 5),
    ],
)
def test_transforms_replace_a_captured_null_only_on_request(
    transforms: dict[str, str], field: str, expected: Any
) -> None:
    assert json.loads(encoded(changes(WITH_DEFAULT), transforms)[0].value)[field] == expected


BEFORE = {"n": (schemas.INT32, 1)}
MIGRATIONS = [
    changes({"n": (schemas.INT32, 1), "required": (schemas.STRING, "a")}),
    changes({"n": (schemas.INT32, 1), "renamed": (schemas.STRING, "a")}),
    changes({"n": (PRICE, Decimal("1.50")), "renamed": (schemas.STRING, "a")}),
    changes({"n": (PRICE, Decimal("1.50")), "renamed": (schemas.STRING, "a")}, key=["renamed"]),
]


@pytest.mark.slow
@pytest.mark.parametrize("converter", prove_after_first(WITH_REGISTRY))
def test_migrations_pass_a_registry_on_which_no_level_was_set(converter: str, registry: str) -> None:
    own = converters(converter, registry)
    records = [*changes(BEFORE), *(record for step in MIGRATIONS for record in step)]
    read = decoded(encoded(records, own), DEBEZIUM | own)
    assert [(record.key, record.value["after"]) for record in read] == [
        (record.key, record.value["after"]) for record in records
    ]
    with RegistryClient(registry) as client:
        assert client.level("db.public.t-value", inherited=False) is None
        with pytest.raises(RegistryRejected, match="incompatible"):  # other writers are checked as before
            client.register("db.public.t-value", '"int"')


@pytest.mark.slow
@pytest.mark.parametrize("subject", ["db.public.t-value", None])
def test_a_level_that_was_set_stops_a_migration_with_the_command_to_run(subject: str | None, registry: str) -> None:
    own = converters("AvroConverter", registry)
    encoded(changes(BEFORE), own)
    with RegistryClient(registry) as client:
        client.set_level("BACKWARD", subject)
        try:
            with pytest.raises(SchemaRejected) as stop:
                encoded(MIGRATIONS[0], own)
            assert f"`moldau schema compat db.public.t-value --set NONE --registry {registry}`" in str(stop.value)
            client.set_level("NONE", "db.public.t-value")
            assert len(encoded(MIGRATIONS[0], own)) == 1
        finally:
            for scope in {subject, "db.public.t-value"}:
                client.set_level(None, scope)


def test_the_header_has_the_order_of_the_members_of_a_set():
    members = schemas.enum_set("cab")
    assert unpack_types(pack_types(RecordTypes(None, members))).value.parameters == {"allowed": "c,a,b"}
