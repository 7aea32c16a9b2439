"""The columns of topics with schemas."""

from __future__ import annotations

import json
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest

from moldau import sql
from moldau.serialization.masks.rules import HIDDEN, FieldMask, TopicMask
from moldau.serialization.schemas import parse
from moldau.serialization.wire_format import VALUE_HEADER, prefix
from moldau.sql.service.record_masks import record_mask
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api
from tests.support.stored_topics import Sent, amid

pytestmark = pytest.mark.slow

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
NOON_TEXT = "2026-01-01T12:00:00Z"


@pytest.fixture(scope="module")
def registry():
    with closing(Api(MemoryTopic())) as api:
        yield api


@pytest.fixture(scope="module")
def database(topics, registry):
    settings = {"schema.registry.url": f"http://{registry.listener.address}"}
    with sql.connect(topics.bootstrap, settings=settings) as database:
        yield database


def encoded(registry: Api, subject: str, kind: str, text: str, value) -> bytes:
    return prefix(registry.register(subject, text, schemaType=kind)) + parse(kind, text).encode(value)


def avro(**fields) -> str:
    listed = [{"name": name, "type": ["null", kind], "default": None} for name, kind in fields.items()]
    return json.dumps({"type": "record", "name": "Row", "fields": listed})


@pytest.mark.parametrize(
    ("kind", "text", "value", "row"),
    [
        (
            "AVRO",
            avro(
                price={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
                at={"type": "long", "logicalType": "timestamp-millis"},
                opens={"type": "int", "logicalType": "time-millis"},
                day={"type": "int", "connect.name": "io.debezium.time.Date"},
                data="bytes",
                counts={"type": "map", "values": "int"},
                next="Row",
            ),
            {"price": "12.50", "at": NOON_TEXT, "opens": "08:00", "day": 1, "data": "\xff", "counts": {"a": 1}},
            (Decimal("12.50"), NOON, time(8), date(1970, 1, 2), b"\xff", {"a": 1}, None),
        ),
        (
            "PROTOBUF",
            'syntax = "proto3"; import "google/protobuf/timestamp.proto"; message Row { uint64 id = 1; bytes data = 2;'
            "google.protobuf.Timestamp at = 3; repeated string days = 4; map<string, int32> counts = 5; }",
            {"id": 2**64 - 1, "data": "/w==", "at": NOON_TEXT, "days": ["2026-01-01"]},
            (2**64 - 1, b"\xff", NOON, ["2026-01-01"], {}),
        ),
        (
            "JSON",
            '{"properties": {"at": {"type": "string", "format": "date-time"}, "n": {"type": ["integer", "null"]}}}',
            {"at": NOON_TEXT},
            (NOON, None),
        ),
    ],
    ids=["avro", "protobuf", "json"],
)
def test_a_schema_gives_the_columns_even_of_an_empty_topic(topics, registry, database, kind, text, value, row) -> None:
    topic = topics.new()
    data = encoded(registry, f"{topic}-value", kind, text, value)
    assert database.column_names(topic)[:-5] == list(parse(kind, text).fields)
    key = encoded(registry, f"{topic}-key", "AVRO", '"string"', "k")
    topics.append(topic, [Sent(data, key), Sent(data[5:], key, headers={VALUE_HEADER: data[:5]})])
    assert [cells[:-4] for cells in database.query(f"FROM {topic}").rows()] == [(*row, "k")] * 2


def test_each_record_is_read_with_its_own_schema(topics, registry, database) -> None:
    topic = topics.new()
    old = encoded(registry, f"{topic}-value", "AVRO", avro(n="int", gone="string"), {"n": 1, "gone": "x"})
    new = encoded(registry, f"{topic}-value", "AVRO", avro(n="double"), {"n": 0.5})
    topics.append(topic, amid(new, old, new + b"x", prefix(99) + b"x"))
    result = database.query(f"SELECT sum(n), max(gone) FROM {topic}")
    assert (result.rows(), result.unreadable) == ([(151, "x")], {topic: 2})
    with pytest.raises(sql.QueryError, match="no registry is set"):
        sql.query(f"FROM {topic}", bootstrap_servers=topics.bootstrap)


def test_the_schema_inside_a_record_is_used(topics, database) -> None:
    day = {"field": "day", "type": "int32", "name": "org.apache.kafka.connect.data.Date"}
    topic = topics.new([{"schema": {"type": "struct", "fields": [day]}, "payload": {"day": 1}}])
    assert database.query(f"SELECT day FROM {topic}").rows() == [(date(1970, 1, 2),)]


def test_older_records_get_the_defaults_and_aliases_of_the_newest_schema(topics, registry, database) -> None:
    def schema(*fields) -> str:
        children = {"name": "children", "type": ["null", {"type": "array", "items": "Row"}], "default": None}
        return json.dumps({"type": "record", "name": "Row", "fields": [*fields, children]})

    topic = topics.new()
    value = {"cost": 19.99, "children": [{"cost": 1}]}
    topics.append(
        topic, [encoded(registry, f"{topic}-value", "AVRO", schema({"name": "cost", "type": "float"}), value)]
    )
    day = {"name": "day", "type": {"type": "int", "logicalType": "date"}, "default": 1}
    registry.register(f"{topic}-value", schema({"name": "price", "type": "float", "aliases": ["cost"]}, day))
    rows = database.query(f"SELECT day, children[1].price FROM {topic} WHERE price = 19.99 AND cost = price").rows()
    assert rows == [(date(1970, 1, 2), 1)]


def test_only_the_timestamps_of_debezium_have_no_zone(topics, database) -> None:
    names = {
        "a": "io.debezium.time.Timestamp",
        "b": "org.apache.kafka.connect.data.Timestamp",
        "c": "io.debezium.time.NanoTimestamp",
    }
    fields = [{"field": field, "type": "int64", "name": name} for field, name in names.items()]
    topic = topics.new([{"schema": {"type": "struct", "fields": fields}, "payload": dict.fromkeys(names, 1)}])
    assert database.query(f"FROM {topic}").types[:3] == ["TIMESTAMP", "TIMESTAMP WITH TIME ZONE", "TIMESTAMP"]


def proto(fields: str, before: str = "message First {}") -> str:
    return f'syntax = "proto3"; {before} message Row {{ {fields} }}'


def test_older_protobuf_records_are_read_as_with_the_newest_schema(topics, registry, database) -> None:
    topic = topics.new()
    old = proto("int32 amt = 1; enum S { A = 0; B = 1; } S state = 2; map<string, Row> parts = 3;")
    new = proto("int64 amount = 1; enum S { A = 0; C = 1; } S state = 2; map<string, Row> items = 3; bool paid = 4;")
    value = {"Row": {"amt": 5, "state": "B", "parts": {"a": {"amt": 2}}}}
    topics.append(topic, [encoded(registry, f"{topic}-old", "PROTOBUF", old, value)])
    registry.register(f"{topic}-value", new, schemaType="PROTOBUF")
    rows = database.query(f"SELECT amt, amount, state, items['a'].amount, paid FROM {topic}").rows()
    assert rows == [(5, 5, "C", 2, False)]


def test_well_known_messages_and_map_keys_have_their_sql_types(topics, registry, database) -> None:
    files = ("google/protobuf/duration", "google/type/date", "google/type/timeofday", "confluent/type/decimal")
    text = proto(
        "repeated google.protobuf.Duration a = 1; google.type.Date b = 2; google.type.TimeOfDay c = 3;"
        "confluent.type.Decimal d = 4; map<int32, string> e = 5;",
        "".join(f'import "{file}.proto";' for file in files),
    )
    value = {
        "a": ["100s", "-0.500000001s"],
        "b": {"year": 2026, "month": 1, "day": 2},
        "c": {"hours": 8},
        "d": {"value": "fQ==", "scale": 2},
        "e": {"3": "x"},
    }
    topic = topics.new([encoded(registry, "well-known", "PROTOBUF", text, value)])
    result = database.query(f"SELECT a, b, c, d, e[3] FROM {topic}")
    durations = [timedelta(seconds=100), timedelta(seconds=-0.5)]
    assert result.rows() == [(durations, date(2026, 1, 2), time(8), Decimal("1.25"), "x")]
    assert "a is truncated" in result.warnings[0]


@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF"])
@pytest.mark.parametrize("rule", ["a", "c"])
def test_a_masked_field_is_hidden_under_all_its_names(topics, registry, database, kind: str, rule: str) -> None:
    topic = topics.new()
    for name, aliases in (("a", []), ("b", ["a"]), ("c", ["b"])):
        fields = [{"name": name, "type": "string", "aliases": aliases}, {"name": "n", "type": "int"}]
        text = json.dumps({"type": "record", "name": "Row", "fields": fields})
        value = {name: "secret", "n": 1}
        if kind == "PROTOBUF":
            text = proto(f"string {name} = 1; int32 n = 2;")
            value = {"Row": value}
        data = encoded(registry, f"{topic}-value", kind, text, value)
        topics.append(topic, [Sent(data, data)])
    rules = [FieldMask(fields=((rule,),))]
    mask = record_mask(TopicMask(rules, rules, {}))
    with sql.Database(database.connection, database.registry, masks=lambda _: mask) as masked:
        assert masked.query(f"SELECT coalesce(a, b, c), n FROM {topic}").rows() == [(HIDDEN, 1)] * 3
        for table in ("topic", "latest", "records"):
            assert "secret" not in str(masked.query(f"FROM {table}('{topic}')").rows())


@pytest.mark.parametrize("rule", ["address.street", "address.Home.street"])
def test_a_masking_rule_may_omit_the_branch_of_a_union(topics, registry, database, rule: str) -> None:
    branches = [json.loads(avro(street="string")) | {"name": name} for name in ("Home", "Work")]
    text = avro(address={"type": "array", "items": branches})
    data = encoded(registry, "union", "AVRO", text, {"address": [{"Home": {"street": "secret"}}]})
    topic = topics.new([Sent(data, headers={"token": "secret"})])
    mask = record_mask(TopicMask([], [FieldMask(fields=(tuple(rule.split(".")),))], {"token": HIDDEN}))
    with sql.Database(database.connection, database.registry, masks=lambda _: mask) as masked:
        assert masked.query(f"SELECT address[1].Home.street FROM {topic}").rows() == [(HIDDEN,)]
        for column in ("_value", "_headers"):
            result = masked.query(f"FROM records('{topic}') WHERE {column}::TEXT LIKE '%secret%'")
            assert not result.row_count
            assert f"{column} is masked" in result.warnings[0]


def test_the_times_of_a_json_schema_may_lack_a_zone(topics, registry, database) -> None:
    text = '{"properties": {"t": {"type": "string", "format": "date-time"}}}'
    topic = topics.new([prefix(registry.register("naive", text, schemaType="JSON")) + b'{"t":"2026-01-01T10:00:00"}'])
    assert database.query(f"SELECT t FROM {topic}").types == ["TIMESTAMP"]
