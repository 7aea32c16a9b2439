"""The Avro, Protobuf and JSON Schema converters, with our registry and Confluent's serializers on the other side."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from msgspec import defstruct, structs

from moldau.connect import BadSettings, Schema, SourceRecord
from moldau.connect.converters import ConversionFailed, Converter, create_converter
from moldau.connect.converters.base import UnsupportedSchema
from moldau.connect.records import SameKeyRecords
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.source.source_conversion import SourceConversion
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.backoff import Backoff
from moldau.serialization.errors import SchemaRejected
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.structs.json_derivation import json_schema
from moldau.serialization.wire_format import prefix
from tests.support.registry.confluent_serdes import CONVERTERS, deserialized, serialized
from tests.support.scale import prove_after_first

New = Callable[..., Converter]
formats = pytest.mark.parametrize("kind", CONVERTERS)
any_format = pytest.mark.parametrize("kind", prove_after_first(CONVERTERS))  # for the code that all formats share

AT = datetime(2026, 3, 1, 12, 0, 0, 123456, UTC)
CODE = "6f2c1f6e-8a3b-4c57-9a58-0d7d5d6f3a11"
PLACE = Schema("struct", True, "Place", {"city": Schema("string", True)})
FIELDS: dict[str, tuple[Schema, Any]] = {
    "tiny": (Schema("int8", True), -128),
    "small": (Schema("int16", True), 0),
    "id": (Schema("int64", True), 2**63 - 1),
    "real": (Schema("float", True), 0.5),
    "flag": (Schema("boolean", True), False),
    "text": (Schema("string", True), ""),
    "blob": (Schema("bytes", True), b"\0\xff"),
    "price": (
        Schema("decimal", True, scale=2, parameters={"connect.decimal.precision": "40"}),
        Decimal("-" + "9" * 30 + ".50"),
    ),
    "day": (Schema("date", True), date(1, 1, 1)),
    "clock": (Schema("time", True), time(23, 59, 59, 999000)),
    "at": (Schema("timestamp", True), datetime(1969, 12, 31, 23, 59, 59, 1000, UTC)),
    "fine": (Schema("timestamp", True, micros=True), AT),
    "fine_clock": (Schema("time", True, micros=True), AT.time()),
    "place": (PLACE, {"city": "Plzeň"}),
}
ROW = Schema("struct", name="shop.Row", fields={name: schema for name, (schema, _) in FIELDS.items()})


@pytest.fixture
def new(registry: str) -> Iterator[New]:
    with ExitStack() as stack:

        def create(kind: str, **settings: str) -> Converter:
            given = {name.replace("_", "."): value for name, value in settings.items()}
            converter = create_converter(CONVERTERS[kind], {"schema.registry.url": registry, **given})
            return stack.enter_context(closing(converter)).for_topic("t")

        yield create


def _struct(**fields: Schema) -> Schema:
    return Schema("struct", name="Row", fields=fields)


def _versions(registry: str) -> list[str]:
    with RegistryClient(registry) as client:
        return [client.version("t-value", each).text for each in client.request("GET", "/subjects/t-value/versions")]


@pytest.mark.slow
@formats
def test_confluent_reads_every_type_and_null(registry: str, new: New, kind: str) -> None:
    values = [{name: value for name, (_, value) in FIELDS.items()}, dict.fromkeys(FIELDS)]
    records = [new(kind).encode(value, ROW) for value in values]
    assert deserialized(registry, "t", records) == values
    assert len(_versions(registry)) == 1
    for record, value in zip(records, values, strict=True):
        found, schema = new(kind).decode(record)
        assert repr(found) == repr(value)
        assert schema is not None
        assert [(each.type, each.scale, each.optional) for each in schema.fields.values()] == [
            (each.type, each.scale, True) for each in ROW.fields.values()
        ]


def test_the_avro_schema_is_that_of_confluents_converter(registry: str, new: New) -> None:
    fields = {"n": Schema("int16", default=3), "price": Schema("decimal", True, scale=2), "at": Schema("timestamp")}
    new("AVRO").encode({"price": None, "at": AT.replace(microsecond=0)}, Schema("struct", fields=fields))
    price = {"type": "bytes", "logicalType": "decimal", "precision": 64, "scale": 2, "connect.version": 1}
    price |= {"connect.parameters": {"scale": "2"}, "connect.name": "org.apache.kafka.connect.data.Decimal"}
    at = {"type": "long", "logicalType": "timestamp-millis", "connect.version": 1}
    assert json.loads(*_versions(registry)) == {
        "type": "record",
        "name": "ConnectDefault",
        "namespace": "io.confluent.connect.avro",
        "fields": [
            {"name": "n", "type": {"type": "int", "connect.type": "int16"}, "default": 3},
            {"name": "price", "type": ["null", price], "default": None},
            {"name": "at", "type": at | {"connect.name": "org.apache.kafka.connect.data.Timestamp"}},
        ],
    }


@pytest.mark.essential
@formats
@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (None, "a line"),
        (Schema("int32", True), 0),
        (Schema("date"), date(2026, 3, 1)),
        (_struct(free=Schema("decimal", scale=None)), {"free": Decimal("0." + "1" * 80)}),
        (_struct(real=Schema("float")), {"real": 0.1}),
        (_struct(by_id=Schema("map", keys=Schema("int32"), items=PLACE)), {"by_id": {1: {"city": "a"}}}),
        (_struct(days=Schema("map", keys=Schema("string"), items=Schema("date"))), {"days": {"a": date.max}}),
        (_struct(a=PLACE, b=Schema("array", items=PLACE)), {"a": None, "b": [{"city": None}]}),
    ],
)
def test_values_come_back_unchanged(new: New, kind: str, schema: Schema | None, value: Any) -> None:
    converter = new(kind)
    assert repr(converter.decode(converter.encode(value, schema)).value) == repr(value)
    assert converter.encode(None, schema) is None


@any_format
@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ({"at": "infinity"}, "at: 'infinity' is not of type timestamp"),
        ({"at": 5}, "at: 5 is not of type timestamp"),
        ({"at": AT}, "at: .* has microseconds"),
        ({"fine": AT.replace(tzinfo=None)}, "fine: .*time zone"),
        ({"tiny": 128}, "tiny: 128 is out of range"),
        ({"id": True}, "id: True is not of type int64"),
        ({"price": Decimal("0.001")}, "price: "),
        ({"place": {"town": "x"}}, "place.town: the schema has no such field"),
    ],
)
def test_a_value_is_never_changed_to_fit(new: New, kind: str, value: Any, problem: str) -> None:
    with pytest.raises(ConversionFailed, match=problem):
        new(kind).encode(value, ROW)


@formats
def test_a_required_field_needs_a_value_or_a_default(new: New, kind: str) -> None:
    converter = new(kind)
    schema = _struct(id=Schema("int32"), n=Schema("int32", default=7))
    assert converter.decode(converter.encode({"id": 1}, schema)).value == {"id": 1, "n": 7}
    with pytest.raises(ConversionFailed, match="id: the value is null, but its schema is not optional"):
        converter.encode({"n": 1}, schema)


@formats
def test_columns_can_be_added_and_a_type_cannot_change(registry: str, new: New, kind: str) -> None:
    text = Schema("string", True)
    new(kind).encode({"a": "1"}, _struct(a=text))
    new(kind).encode({"a": "1", "b": "2"}, _struct(b=text, a=text))
    assert len(_versions(registry)) == 2
    with pytest.raises(SchemaRejected, match="incompatible with subject t-value"):
        new(kind).encode({"a": 1.5}, _struct(b=text, a=Schema("double", True)))


def test_the_number_of_a_dropped_protobuf_field_is_not_used_again(registry: str, new: New) -> None:
    for names in ("abc", "ac", "a", "ad", "ad"):
        new("PROTOBUF").encode({}, _struct(**dict.fromkeys(names, Schema("string", True))))
    versions = _versions(registry)
    assert len(versions) == 4
    assert "string c = 3;" in versions[1]
    assert "string d = 4;" in versions[3]


@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF"])
def test_invalid_names_are_scrubbed_on_request(new: New, kind: str) -> None:
    schema = Schema("struct", name="order-lines", fields={"unit price": Schema("int32"), "1st": Schema("int32")})
    with pytest.raises(
        UnsupportedSchema, match=r"mode=avro.*scrub\.invalid\.names=true to rename the field to unit_price"
    ):
        new(kind).encode({"unit price": 1, "1st": 2}, schema)
    converter = new(kind, scrub_invalid_names="true")
    assert converter.decode(converter.encode({"unit price": 1, "1st": 2}, schema)).value == {"unit_price": 1, "x1st": 2}


@pytest.mark.parametrize(
    ("kind", "settings", "shown", "value"),
    [
        ("AVRO", {}, '"default":7', {"n": None, "price": Decimal("1.50")}),
        ("AVRO", {"ignore_default_for_nullables": "false"}, '"default":7', {"n": 7, "price": Decimal("1.50")}),
        ("AVRO", {"connect_meta_data": "false"}, '"scale":2}', {"n": None, "price": Decimal("1.50")}),
        ("PROTOBUF", {"wrapper_for_nullables": "true"}, "Int32Value n", {"n": None, "price": Decimal("1.50")}),
        ("PROTOBUF", {"optional_for_nullables": "false"}, "  int32 n", {"n": 0, "price": Decimal("1.50")}),
        ("JSON", {"decimal_format": "numeric"}, '"type":"number"', {"n": None, "price": Decimal("1.50")}),
        ("JSON", {"use_optional_for_nonrequired": "true"}, '"required":["price"]', {"price": Decimal("1.50")}),
        ("JSON", {"object_additional_properties": "true"}, '1}},"title"', {"n": None, "price": Decimal("1.50")}),
    ],
)
def test_converter_settings_shape_the_registered_schema(
    registry: str, new: New, kind: str, settings: dict[str, str], shown: str, value: Any
) -> None:
    converter = new(kind, **settings)
    schema = _struct(n=Schema("int32", True, default=7), price=Schema("decimal", scale=2))
    assert converter.decode(converter.encode({"n": None, "price": Decimal("1.5")}, schema)).value == value
    assert shown in _versions(registry)[0]


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({}, "set schema.registry.url"),
        ({"schema.registry.url": "http://a", "scrub.invalid.name": "true"}, "did you mean scrub.invalid.names"),
        ({"schema.registry.url": "http://a", "rule.executors": "x"}, "rule.executors is not a supported"),
    ],
)
def test_invalid_converter_settings_are_rejected(
    monkeypatch: pytest.MonkeyPatch, settings: dict[str, str], problem: str
) -> None:
    monkeypatch.delenv("MOLDAU_REGISTRY", raising=False)
    with pytest.raises(BadSettings, match=problem):
        create_converter("AvroConverter", settings)


def _avro(**types: Any) -> str:
    return json.dumps({"type": "record", "name": "R", "fields": [{"name": n, "type": t} for n, t in types.items()]})


def _logical(type_: str, name: str) -> dict[str, str]:
    return {"type": type_, "logicalType": name}


FOREIGN = {
    "AVRO": (
        _avro(
            code=_logical("string", "uuid"),
            local=_logical("long", "local-timestamp-micros"),
            nanos=_logical("long", "timestamp-nanos"),
            mood={"type": "enum", "name": "Mood", "symbols": ["SAD", "GLAD"]},
            either=["null", "int", "string"],
            next=["null", "R"],
        ),
        {"code": UUID(CODE), "local": 1, "nanos": 1001, "mood": "GLAD", "either": "x", "next": None},
        {"code": CODE, "local": datetime(1970, 1, 1, 0, 0, 0, 1, UTC), "nanos": 1001, "mood": "GLAD"}
        | {"either": {"int": None, "string": "x"}, "next": None},
    ),
    "PROTOBUF": (
        'syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";'
        "message R { uint64 big = 1; google.protobuf.Timestamp nanos = 2; google.protobuf.Duration lasts = 3;"
        "Mood mood = 4; oneof either { int32 n = 5; string s = 6; } R next = 7; enum Mood { SAD = 0; GLAD = 1; } }",
        {"big": 2**64 - 1, "nanos": {"nanos": 1001}, "lasts": {"seconds": -1}, "mood": 1, "s": "x", "next": None},
        {"big": Decimal(2**64 - 1), "nanos": "1970-01-01T00:00:00.000001001Z", "lasts": {"seconds": -1, "nanos": 0}}
        | {"mood": "GLAD", "either_0": {"n": None, "s": "x"}, "next": None},
    ),
    "JSON": (
        json.dumps(
            {
                "title": "R",
                "properties": {
                    "at": {"$ref": "#/definitions/at"},
                    "day": {"type": ["string", "null"], "format": "date"},
                    "either": {"oneOf": [{"type": "integer"}, {"type": "string"}]},
                    "anything": {},
                    "next": {"anyOf": [{"type": "null"}, {"$ref": "#"}]},
                },
                "definitions": {"at": {"type": "string", "format": "date-time"}},
            }
        ),
        {"at": "2026-03-01T12:00:00.123456Z", "day": "2026-03-01", "either": "x", "anything": [1], "more": 2},
        {"at": AT, "day": AT.date(), "anything": [1], "more": 2}
        | {"either": {f"io.confluent.connect.json.OneOf.field.{n}": each for n, each in enumerate((None, "x"))}},
    ),
}


@pytest.mark.slow
@formats
def test_types_that_connect_lacks_are_read_without_loss(registry: str, new: New, kind: str) -> None:
    text, value, expected = FOREIGN[kind]
    assert new(kind).decode(serialized(registry, kind, "t", text, value)).value == expected
    if kind != "JSON":
        nested = serialized(registry, kind, "t", text, value | {"next": value})
        assert new(kind).decode(nested).value == expected | {"next": expected}


@pytest.mark.slow
@formats
def test_unions_and_enums_that_were_read_can_be_written(registry: str, new: New, kind: str) -> None:
    text, value, _ = FOREIGN[kind]
    converter = new(kind, **({"enhanced_avro_schema_support": "true"} if kind == "AVRO" else {}))
    found, schema = converter.decode(serialized(registry, kind, "other", text, value))
    assert schema is not None
    fields = {name: each for name, each in schema.fields.items() if name.startswith(("either", "mood"))}
    row = {name: found[name] for name in fields}
    again = converter.decode(converter.encode(row, structs.replace(schema, fields=fields)))
    assert again.value == row
    assert ("enum" in _versions(registry)[0]) is (kind != "JSON")


@formats
def test_a_type_that_is_used_many_times_is_converted_once(registry: str, new: New, kind: str) -> None:
    """Each level uses the one below it twice, so there are 2**40 paths."""
    avro: Any = "int"
    protobuf = "message T0 {}"
    definitions = {"T0": {"type": "integer"}}
    for level in range(1, 41):
        again = f"T{level - 1}" if level > 1 else "int"
        fields = [{"name": "a", "type": ["null", avro]}, {"name": "b", "type": ["null", again]}]
        avro = {"type": "record", "name": f"T{level}", "fields": fields}
        protobuf = f"message T{level} {{ T{level - 1} a = 1; T{level - 1} b = 2; }} {protobuf}"
        definitions[f"T{level}"] = {"properties": {name: {"$ref": f"#/definitions/T{level - 1}"} for name in "ab"}}
    text, payload = {
        "AVRO": (json.dumps(avro), b"\0\0"),
        "PROTOBUF": (f'syntax = "proto3"; {protobuf}', b"\0"),
        "JSON": (json.dumps({"$ref": "#/definitions/T40", "definitions": definitions}), b'{"a":null,"b":null}'),
    }[kind]
    with RegistryClient(registry) as client:
        record = prefix(client.register("t-value", text, kind)) + payload
    assert new(kind).decode(record).value == {"a": None, "b": None}


def test_the_latest_version_is_used_on_request(registry: str, new: New) -> None:
    serialized(registry, "AVRO", "t", _avro(at=_logical("long", "timestamp-millis")), {"at": 0})
    converter = new("AVRO", auto_register_schemas="false", use_latest_version="true")
    assert converter.decode(converter.encode({"at": 1000}, None)).value == {"at": datetime(1970, 1, 1, 0, 0, 1, 0, UTC)}
    with pytest.raises(ConversionFailed):
        converter.encode({"at": 1000, "more": 1}, None)
    assert len(_versions(registry)) == 1


def _present(value: Any) -> Any:
    """Without nulls. Protobuf reads a missing list or map as an empty one."""
    if isinstance(value, dict):
        return {name: _present(each) for name, each in value.items() if each not in (None, [], {})}
    return list(map(_present, value)) if isinstance(value, list) else value


@pytest.mark.slow
@any_format
def test_objects_without_a_schema_share_one_that_grows(registry: str, new: New, kind: str) -> None:
    lines = [
        ({"http.status": 200, "user": None, "took": 1.5}, {"http_status": 200, "took": 1.5}),
        ({"took": 2, "user": "ann", "tags": ["a"]}, {"took": 2.0, "user": "ann", "tags": ["a"]}),
        ({"http.status": "-", "tags": [1, None]}, {"other_fields": {"http.status": "-", "tags": "[1,null]"}}),
        ({"user": 7}, {"user": "7"}),
        ({"User": "bo", "other_fields": 1}, {"other_fields": {"User": "bo", "other_fields": "1"}}),
        ({"to": {"ip": "::1"}, "at": AT}, {"to": {"ip": "::1"}, "at": AT}),
        ({"to": {"port": 80}, "sum": Decimal("1.10")}, {"to": {"port": 80}, "sum": Decimal("1.10")}),
    ]
    for _ in range(2):
        for value, expected in lines:
            converter = new(kind, **({"use_optional_for_nonrequired": "true"} if kind == "JSON" else {}))  # a restart
            assert _present(converter.decode(converter.encode(value, None)).value) == expected
    assert len(_versions(registry)) == 4


@any_format
def test_ever_new_fields_give_a_bounded_number_of_versions(registry: str, new: New, kind: str) -> None:
    chance = random.Random(23)
    converter = new(kind, moldau_inferred_fields_max="5")
    values = [{f"k{chance.randrange(50)}": chance.choice(["a", "b"]) for _ in range(2)} for _ in range(100)]
    records = [converter.encode(value, None) for value in values[:50]] + list(converter.encode_all(values[50:]))
    found = [_present(converter.decode(record).value) for record in records]
    assert [row.pop("other_fields", {}) | row for row in found] == values
    assert len(_versions(registry)) <= 5


def test_a_field_may_be_dropped_from_a_json_schema(registry: str, new: New) -> None:
    def row(names: str) -> Schema:
        fields = dict.fromkeys(names, Schema("string", True))
        return _struct(**fields, rows=Schema("array", True, items=Schema("struct", True, fields=fields)))

    for names in ("abc", "ac", "ad", "ad"):
        value = {**dict.fromkeys(names, "x"), "rows": [dict.fromkeys(names, "y")]}
        record = new("JSON").encode(value, row(names))
        assert new("JSON").decode(record).value == value
    assert len(_versions(registry)) == 3


def test_the_decimals_and_bytes_of_a_stream_programs_json_schema_keep_their_types(registry: str, new: New) -> None:
    text = json_schema(defstruct("Row", [("price", Decimal), ("blob", bytes | None)]))
    with RegistryClient(registry) as client:
        schema_id = client.register("t-value", text, "JSON")
    value, schema = new("JSON").decode(prefix(schema_id) + b'{"price": "0E-10", "blob": "AP8="}')
    assert value == {"price": Decimal(0), "blob": b"\0\xff"}
    assert schema is not None
    assert [each.type for each in schema.fields.values()] == ["decimal", "bytes"]


LOG_LINE = {"timestamp": 1, "severity": "info", "message": "a"}
LOG_FIELDS = {"timestamp": Schema("int64"), "severity": Schema("string"), "message": Schema("string")}


@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF"])
@pytest.mark.parametrize("schema", [None, _struct(**LOG_FIELDS, logger=Schema("string", True))], ids=["none", "own"])
def test_a_log_record_loses_only_the_fields_that_a_named_schema_lacks_and_says_so(
    new: New, kind: str, schema: Schema | None, caplog: pytest.LogCaptureFixture
) -> None:
    new(kind).encode(LOG_LINE, _struct(**LOG_FIELDS))
    converter = new(kind, auto_register_schemas="false", use_latest_version="true")
    for _ in range(2):
        assert converter.decode(converter.encode(LOG_LINE | {"logger": "x"}, schema)).value == LOG_LINE
    assert caplog.text.count("the schema of topic t lacks the field 'logger'") == 1
    with pytest.raises(ConversionFailed, match="logger"):
        converter.encode(LOG_LINE | {"severity": "of no parser", "logger": "x"}, schema)


@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF"])
def test_a_level_in_words_is_left_out_of_a_named_field_of_numbers(new: New, kind: str) -> None:
    new(kind).encode(LOG_LINE | {"level": 200}, _struct(**LOG_FIELDS, level=Schema("int64", True)))
    converter = new(kind, auto_register_schemas="false", use_latest_version="true")
    contents = [converter.encode(LOG_LINE | {"level": level}, None) for level in ("info", 200)]
    assert [converter.decode(content).value["level"] for content in contents] == [None, 200]


@pytest.mark.parametrize("has_same_key", [False, True])
def test_a_source_counts_what_a_named_schema_lacks_of_reshaped_log_records(
    registry: str, new: New, has_same_key: bool
) -> None:
    inner = Schema("struct", name="Inner", fields={"id": Schema("int64")})
    new("AVRO").encode({"text": "a", "user": {"id": 1}}, _struct(text=Schema("string"), user=inner))
    given = {
        "name": "journal",
        "connector.class": "JournaldSource",
        "topic": "t",
        "transforms": "r",
        "transforms.r.type": "ReplaceField$Value",
        "transforms.r.renames": "message:text",
        "transforms.r.exclude": "timestamp,severity",
        "value.converter": CONVERTERS["AVRO"],
        "value.converter.schema.registry.url": registry,
        "value.converter.use.latest.version": "true",
        "value.converter.auto.register.schemas": "false",
    }
    good = LOG_LINE | {"level": "notice", "pid": None, "user": {"id": 1, "name": "ann"}}
    values = [good, good | {"user": "no struct"}, good]  # the bad one makes the batch be encoded twice
    batch = SameKeyRecords("t", "web1", values) if has_same_key else [SourceRecord("t", value) for value in values]
    config = validate_config(given, WorkerSettings({}))
    task = WorkerTask("journal-0", print, Backoff(1, 1))
    with config.open_converters({}):
        records, failed = SourceConversion(config, task).convert(batch)
    assert [new("AVRO").decode(record.value).value for record in records] == [{"text": "a", "user": {"id": 1}}] * 2
    assert (len(failed), task.counts["omitted_log_fields"]) == (1, 4)


@any_format
def test_an_inferred_schema_that_cannot_be_registered_again_keeps_new_fields_as_text(new: New, kind: str) -> None:
    new(kind).encode(LOG_LINE, None)
    converter = new(kind, auto_register_schemas="false")
    (content,) = converter.encode_all([LOG_LINE | {"pid": 7}])
    assert converter.decode(content).value == LOG_LINE | {"other_fields": {"pid": "7"}}
