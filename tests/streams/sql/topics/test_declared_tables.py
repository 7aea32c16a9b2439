"""`CREATE TABLE`: keys, change events, hidden columns, options and the registry."""

import json
import struct
from functools import partial

import pytest

from moldau.serialization.schema_cache import wait_for_registry
from moldau.serialization.structs.memory_registry import MemoryRegistryClient, memory_cache
from moldau.streams import App, StateMismatch, TaskFailed, TestDriver
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.topics import registered_columns
from moldau.streams.sql.topics.errors import SchemaUnavailable

pytestmark = pytest.mark.slow


def started(table, selected="*"):
    app = App("shop")
    app.sql(f"CREATE TABLE t {table}; CREATE MATERIALIZED VIEW v AS SELECT {selected} FROM t")
    return app, TestDriver(app, partitions=2)


def test_views_share_one_read_so_a_bad_record_is_reported_once():
    app = App("shop")
    app.sql("""CREATE TABLE t (n INT NOT NULL, "Odd name" TEXT) WITH (dead_letters = 'bad');
        CREATE TABLE unused (n INT);
        CREATE MATERIALIZED VIEW a AS FROM t; CREATE MATERIALIZED VIEW b AS SELECT n AS "say ""n""\" FROM t""")
    driver = TestDriver(app)
    for value in b'{"N": 1, "ODD NAME": "x"}', b"{}", b'{"n": 2}':
        driver.put("t", value)
    driver.send("t", {"n": 2}, headers={"moldau.retraction": "true"})
    assert [record.json() for record in driver.read("a")] == [{"n": 1, "Odd name": "x"}, {"n": 2, "Odd name": None}]
    assert driver.read("b")[0].json() == {'say "n"': 1}
    assert (driver.dropped, len(driver.read("bad")), app.plan().inputs) == ({"broken": 2}, 2, ["t"])


def test_hidden_columns_describe_the_record():
    _, driver = started("(ms BIGINT) WITH (timestamp = 'MS')", "_key, _timestamp, _partition, _offset, _headers")
    driver.put("t", None, partition=1)
    driver.send("t", {"ms": 1500}, key="k", at=2500, partition=1, headers={"h": "x"})
    assert list(driver.read("v")[0].json().values()) == ["k", "1970-01-01T00:00:02.500000Z", 1, 1, {"h": "x"}]


def test_a_keyed_row_has_its_records_timestamp_too():
    _, driver = started("(id TEXT PRIMARY KEY, ms BIGINT) WITH (timestamp = 'ms')", "epoch_ms(_timestamp) AS written")
    driver.send("t", {"ms": 1500}, key="k", at=2500)
    assert driver.read("v")[0].json() == {"written": 2500}


@pytest.mark.parametrize(
    ("table", "keys", "row"),
    [
        ("(id INT PRIMARY KEY, n INT)", ["7", '"7"', '{"ID": 7}'], {"id": 7}),
        ("(id TEXT PRIMARY KEY, n INT)", ["null", '{"id": "null"}'], {"id": "null"}),
        ("(id TEXT PRIMARY KEY, n INT)", [r"\N"], {"id": None}),
        ("(id INT PRIMARY KEY, n INT) WITH (key_format = 'long')", [struct.pack(">q", 7)], {"id": 7}),
        ("(a TEXT, b INT, n INT, PRIMARY KEY (b, a))", ['[1,"x"]', '{"a": "x", "b": 1}'], {"a": "x", "b": 1}),
    ],
)
def test_every_form_of_a_key_names_the_same_row(table, keys, row):
    app, driver = started(table)
    for number, key in enumerate(keys):
        driver.send("t", {"n": number}, key=key)
        assert app.view("v").rows() == [{**row, "n": number}]
    driver.restart()
    driver.send("t", None, key=keys[0])
    assert (app.view("v").rows(), driver.read("v")[-1].value) == ([], None)


@pytest.mark.parametrize(
    ("columns", "key", "remedy"),
    [
        ("page", '["a",0]', "PRIMARY KEY must list all parts of the record key"),
        ("page, window_start", "a", "writer must use these columns as its key"),
    ],
)
def test_a_key_with_other_parts_than_the_primary_key_names_the_remedy(columns, key, remedy):
    _, driver = started(f"(page TEXT, window_start BIGINT, PRIMARY KEY ({columns}))")
    with pytest.raises(TaskFailed, match=remedy):
        driver.send("t", {"page": "a", "window_start": 0}, key=key)


def test_a_key_that_is_missing_or_contradicts_its_value_fails():
    app, driver = started("(id INT PRIMARY KEY) WITH (errors = 'skip')")
    for key in None, "x", "2", "1":
        driver.send("t", {"id": 1}, key=key)
    assert (app.view("v").rows(), driver.dropped) == ([{"id": 1}], {"broken": 3})


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_change_events_are_read_with_the_types_of_their_header(key):
    columns = "cost DECIMAL(6, 2), day DATE, seen TIMESTAMP, clock TIME, span INTERVAL, doc JSON, raw BLOB, note TEXT"
    _, driver = started(f"(id INT {key}, {columns}) WITH (changes = 'debezium')")
    names = {"seen": "time.MicroTimestamp", "clock": "time.MicroTime", "span": "time.MicroDuration", "doc": "data.Json"}
    types = {column: {"type": "any", "name": f"io.debezium.{name}"} for column, name in names.items()}
    types |= {"COST": {"type": "decimal", "scale": 2}, "day": "date", "raw": "bytes"}
    headers = {"moldau.types": json.dumps({"value": {"envelope": "e", "row": types}})}

    def send(operation, after, key='{"id": 1}'):
        driver.send("t", {"op": operation, "source": {}, "after": after}, key=key, headers=headers)
        return driver.read("v")[-1].json()

    same = {"id": 1, "raw": "AP8=", "note": "long"}
    row = {**same, "COST": "BNI=", "day": 1, "seen": 1, "clock": 10**6, "span": 90 * 10**9, "doc": '{"a": 1}'}
    expected = {**same, "cost": 12.34, "day": "1970-01-02", "seen": "1970-01-01T00:00:00.000001"}
    expected |= {"clock": "00:00:01", "span": "1 day 01:00:00", "doc": {"a": 1}}
    assert send("c", row) == expected
    if key:
        assert send("u", {**row, "day": None, "note": "__debezium_unavailable_value"}) == {**expected, "day": None}
        driver.now_ms += 1
        assert send("t", None, None) is None


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ("(n INT) WITH (topc = 'x')", "column 30: unknown option topc; did you mean topic"),
        ("(n INT) WITH (grace = '5')", "like '5 seconds'"),
        ("(n INT) WITH (grace = '1 month')", "without months"),
        ("(n INT) WITH (history = '1 day')", "only to a table with a PRIMARY KEY"),
        ("(n TEXT) WITH (timestamp = 'n')", "cannot be a row's time"),
        ("(n INT) WITH (timestamp = 'm')", "has no column m"),
        ("(n INT, N INT)", "two columns|twice"),
        ("(n BIT)", "declare it as TEXT"),
        ("(n NUMBR)", "NUMBR"),
    ],
)
def test_a_wrong_declaration_is_rejected(table, message):
    with pytest.raises(SqlError, match=message):
        started(table)


AVRO_FIELDS = {
    "n": ["null", "int"],
    "seen": {"type": "long", "logicalType": "timestamp-millis"},
    "tags": {"type": "array", "items": "string"},
    "parent": ["null", "R"],
}
JSON_FIELDS = {
    "n": {"type": ["integer", "null"]},
    "seen": {"type": "string", "format": "date-time"},
    "tags": {"type": "array", "items": {"type": "string"}},
    "parent": {"$ref": "#"},
}
SCHEMAS = {
    "AVRO": json.dumps(
        {"type": "record", "name": "R", "fields": [{"name": n, "type": t} for n, t in AVRO_FIELDS.items()]}
    ),
    "JSON": json.dumps({"type": "object", "properties": JSON_FIELDS}),
    "PROTOBUF": """syntax = "proto3"; import "google/protobuf/timestamp.proto";
        message R { int32 n = 1; google.protobuf.Timestamp seen = 2; repeated string tags = 3; R parent = 4; }""",
}


@pytest.mark.parametrize("kind", SCHEMAS)
def test_columns_and_format_come_from_the_registry(kind, monkeypatch):
    client = MemoryRegistryClient()
    monkeypatch.setenv("MOLDAU_REGISTRY", "http://127.0.0.1:11000")
    monkeypatch.setattr(registered_columns, "SchemaCache", lambda _: memory_cache(client))
    with pytest.raises(SchemaUnavailable, match="no subject t-value"):
        started("")
    cache = memory_cache(client)
    wait_for_registry(lambda: cache.schema_to_write("t", kind, SCHEMAS[kind]))
    cache.close()
    _, driver = started("", "n + 1, year(seen), tags[1], typeof(parent)")
    driver.send("t", {"n": 1, "seen": 0, "tags": ["a"]})
    assert list(driver.read("v")[0].json().values()) == [2, 1970, "a", "JSON"]


@pytest.mark.parametrize(
    ("name", "kind"), [("time.MicroTimestamp", "TIMESTAMP"), ("data.VariableScaleDecimal", "DECIMAL(38,9)")]
)
def test_a_captured_column_has_its_type_in_the_database(name, kind):
    cache = memory_cache(MemoryRegistryClient())
    name = f"io.debezium.{name}"
    for form, text in ("AVRO", {"type": "long", "connect.name": name}), ("JSON", {"title": name}):
        schema = wait_for_registry(partial(cache.schema_to_write, form, form, json.dumps(text)))
        assert str(registered_columns.schema_type(schema)) == kind
    cache.close()


@pytest.mark.parametrize("key", ["", "(PRIMARY KEY (id))"])
def test_a_new_schema_applies_to_older_records_and_unused_fields_need_no_rebuild(key, monkeypatch):
    cache = memory_cache()
    fields = [{"name": name, "type": ["null", "long"]} for name in ("id", "n", "old")]

    def program(total):
        text = json.dumps({"type": "record", "name": "Row", "fields": fields})
        schema = wait_for_registry(lambda: cache.schema_to_write("t", "AVRO", text))
        monkeypatch.setattr(registered_columns, "_latest_schema", lambda *_: schema)
        app = App("shop")
        app.sql(f"CREATE TABLE t {key}; CREATE MATERIALIZED VIEW v AS SELECT sum({total}) AS s FROM t")
        return app

    driver = TestDriver(program("n"))
    driver.send("t", {"n": 1, "old": 10}, key="1")
    driver.send("t", {"n": 0, "old": 0}, key="2")
    fields[2] |= {"name": "renamed", "aliases": ["old"]}
    fields.append({"name": "fee", "type": "long", "default": 100})
    driver.restart(program("n"))
    driver.send("t", {"n": 2}, key="2")
    assert driver.read("v")[-1].json() == {"s": 3}
    with pytest.raises(StateMismatch):
        driver.restart(program("n * (renamed + fee)"))
    driver.restart(program("n * (renamed + fee)"), rebuild=True)
    assert driver.read("v")[-1].json() == {"s": 110}
    cache.close()


@pytest.mark.parametrize(("column", "advice"), [("id TEXT PRIMARY KEY", "key_format"), ("id TEXT", "primary key")])
def test_a_binary_key_and_a_revision_without_a_primary_key_fail(column, advice):
    _, driver = started(f"({column})")
    with pytest.raises(TaskFailed, match=advice):
        driver.send("t", {}, key=b"\0\0\0\0\1\2a", headers={"moldau.revision": "1"})


def test_records_without_the_columns_are_reported(caplog):
    _, driver = started("(n INT)")
    driver.send("t", b'{"m": 1}')
    assert "none of the columns n" in caplog.text
    with pytest.raises(TaskFailed, match="changes = 'debezium'"):
        driver.send("t", b'{"op": "c", "source": {}, "after": {"n": 1}}')
    started("(n INT) WITH (changes = 'debezium')")
    assert "nothing but inserts" in caplog.text


@pytest.mark.parametrize("key", ["", "id TEXT PRIMARY KEY,"])
def test_a_table_of_text_has_whole_values(key):
    _, driver = started(f"({key} line TEXT) WITH (format = 'text')", "line")
    for line in (lines := ["GET /", '{"line": "x"}', ""]):
        driver.send("t", line, key="a")
    assert [record.json()["line"] for record in driver.read("v")] == lines


def test_renames_can_be_pasted_from_the_error():
    app, _ = started("(n INT) WITH (changes = 'debezium', renames=[('a', 'n', 5), ('a', None, 6)])")
    assert app.plan().sources["t"][0].what.renames == (("a", "n", 5), ("a", None, 6))


def test_a_zero_date_of_mysql_is_null_unless_its_column_is_text():
    texts = {"a": "0000-00-00", "b": "0000-00-00 00:00:00.000", "c": "0000-00-00 00:00:00", "d": "0000-00-00"}
    _, driver = started("(a DATE, b TIMESTAMP, c TIMESTAMPTZ, d TEXT) WITH (changes = 'debezium')", "*")
    event = {"op": "c", "source": {}, "after": dict.fromkeys(texts)}
    driver.send("t", event, headers={"moldau.texts": json.dumps({name: [None, text] for name, text in texts.items()})})
    assert list(driver.read("v")[0].json().values()) == [None, None, None, "0000-00-00"]
