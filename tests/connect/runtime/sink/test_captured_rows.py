"""No sink stores the placeholder of a large value, and a history has its truncates."""

from __future__ import annotations

import io
import json
from collections import Counter
from uuid import uuid4

import fastavro
import pytest
from obstore.store import MemoryStore

from moldau.client.config import Connection
from moldau.connect.converters.types_header import CAPTURE_HEADER
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.runtime.sink.captured_rows import PlaceholderFilter
from moldau.serialization.changes.placeholder import PLACEHOLDER
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from moldau.serialization.repeated_records import CARRIER
from moldau.testing import ThreadedBroker
from tests.connect.converters.captured import UNWRAP
from tests.connect.sql.conftest import Target
from tests.support.apps import s3_memory
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.web_server import Reply, WebServer
from tests.support.stored_topics import Sent, Topics

CAPTURED = (CAPTURE_HEADER, b"postgresql")
SOURCE = {"connector": "postgresql", "name": "db", "schema": "public", "table": "t"}
HISTORY = UNWRAP | {"transforms.unwrap.delete.tombstone.handling.mode": "rewrite", "transforms.unwrap.add.fields": "op"}
S3 = "tests.support.apps.s3_memory:MemoryS3Sink"
HISTORY_OF_DELETES = [
    ("c", {"id": 1, "text": "a"}),
    ("u", {"id": 1}),
    ("t", None),
    ("c", {"id": 2, "text": "b"}),
    ("d", None),
]


def event(operation, key, text):
    return {"before": None, "after": {"id": key, "text": text}, "source": SOURCE, "op": operation}


def sent(operation, key, text):
    return Sent(event(operation, key, text), json.dumps({"id": key}), headers=dict([CAPTURED]))


def test_flattened_row_loses_the_field_and_its_schema():
    schema = Schema("struct", fields={"id": Schema("int32"), "text": Schema("string")})
    value = {"id": 1, "text": PLACEHOLDER}
    records = [SinkRecord("t", 0, 0, None, value, 0, [CAPTURED], schema), SinkRecord("plain", 0, 0, None, value)]
    counts = Counter()
    row, plain = PlaceholderFilter("c", counts, in_envelopes=False).filtered(records)
    assert (row.value, list(row.value_schema.fields), plain.value) == ({"id": 1}, ["id"], value)
    assert counts == {"omitted_unchanged_values": 1}


@pytest.mark.parametrize(("in_envelopes", "after"), [(True, {"id": 1}), (False, {"id": 1, "text": PLACEHOLDER})])
def test_envelope_keeps_its_format_unless_the_setting_is_on(in_envelopes, after):
    record = SinkRecord("t", 0, 0, None, event("u", 1, PLACEHOLDER))
    (result,) = PlaceholderFilter("c", Counter(), in_envelopes=in_envelopes).filtered([record])
    assert result.value["after"] == after


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Yield a function that runs a sink. The table `t` is truncated once, and `many` fills the fast path."""
    mark = SnapshotMark(5, "t", SnapshotState.READ, carrier=True, source=tuple(SOURCE.items()), time_ms=77)
    truncate = Sent(None, '{"id": 0}', headers=dict([CAPTURED, CARRIER, mark.header]))
    later = sent("c", 2, "b")
    later = later._replace(headers=dict([CAPTURED, SnapshotMark(5, "t", SnapshotState.READ).header]))
    with ThreadedBroker() as broker:
        topics = Topics(broker.bootstrap_servers)
        topics.new([sent("c", 1, "a"), sent("u", 1, PLACEHOLDER), truncate, later], name="t")
        topics.new([sent("u", n % 10, str(n)) for n in range(300)], name="many")
        deleted = sent("d", 2, None)
        deleted = deleted._replace(value=deleted.value | {"before": {"id": 2}, "after": None})
        changes = [sent("c", 1, "a"), sent("u", 1, PLACEHOLDER), truncate, later, deleted, deleted._replace(value=None)]
        topics.new(changes, name="deletes")
        topics.new([{"n": 1}] * 300, name="plain")
        rig = ConnectRig(tmp_path_factory.mktemp("rows"), Connection.build(broker.bootstrap_servers, "", "", {}))

        def run(kind, settings, problem=None):
            config = {"name": uuid4().hex, "connector.class": kind, "topics": "t", "defaults": "0.7"}
            failure = rig.once(config | settings).failure
            assert failure is None if problem is None else problem in str(failure)

        yield run


@pytest.mark.slow
def test_file_gets_truncates_only_with_the_new_defaults(run, tmp_path):
    def lines(settings):
        path = tmp_path / uuid4().hex
        run("FileStreamSink", {"file": str(path), "format": "json"} | settings)
        return list(map(json.loads, path.read_text().splitlines()))

    assert [(line["op"], line["source"].get("ts_ms")) for line in lines({})][1:3] == [("u", None), ("t", 77)]
    assert [line["op"] for line in lines({"defaults": "0.6"})] == ["c", "u", "c"]
    assert lines(UNWRAP) == [{"id": 1, "text": "a"}, {"id": 1}, {"id": 2, "text": "b"}]


@pytest.mark.slow
def test_sql_history_has_the_truncate_and_a_copy_applies_it(run, tmp_path):
    target = Target(f"jdbc:sqlite:{tmp_path / 'a.db'}")
    sink = {"connection.url": target.url}
    run("JdbcSink", sink | HISTORY | {"insert.mode": "insert", "table.name.format": "history"})
    expected = [("c", 1, "a"), ("u", 1, None), ("t", None, None), ("c", 2, "b")]
    assert target.sql("SELECT __op, id, text FROM history") == expected
    run("JdbcSink", sink | {"insert.mode": "insert", "table.name.format": "events"})
    assert target.sql("SELECT op, after ->> 'text' FROM events") == [(op, text) for op, _, text in expected]
    target.sql("CREATE TABLE plain (n int)")
    run("JdbcSink", sink | {"topics": "t,many,plain"})
    assert target.sql("SELECT * FROM t") == [(2, "b")]
    assert target.sql("SELECT * FROM many ORDER BY id") == [(n, str(290 + n)) for n in range(10)]
    assert target.sql("SELECT count(*) FROM plain") == [(300,)]


@pytest.mark.slow
def test_http_target_gets_truncates_and_no_placeholder(run):
    def events(settings):
        with WebServer(lambda _: Reply(200)) as server:
            run("HttpSink", {"topics": "deletes", "http.api.url": server.url, "request.body.format": "json"} | settings)
            return [(event["op"], event["after"]) for request in server.requests for event in json.loads(request.body)]

    assert events({}) == HISTORY_OF_DELETES
    assert events({"defaults": "0.6"})[1:3] == [("u", {"id": 1, "text": PLACEHOLDER}), HISTORY_OF_DELETES[3]]


@pytest.fixture
def bucket(monkeypatch):
    monkeypatch.setattr(s3_memory.MemoryS3Sink, "store", store := MemoryStore())
    return store


@pytest.mark.slow
@pytest.mark.parametrize("form", ["JsonFormat", "AvroFormat"])
def test_s3_gets_truncates_and_survives_a_delete(run, bucket, form):
    run(S3, s3_memory.SETTINGS | {"topics": "deletes", "format.class": form})
    events = []
    for content in s3_memory.objects(bucket).values():
        events += (
            map(json.loads, content.splitlines()) if form == "JsonFormat" else fastavro.reader(io.BytesIO(content))
        )
    stored = [(event["op"], event["after"]) for event in events]
    assert sorted(stored, key=str) == sorted(HISTORY_OF_DELETES, key=str)


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"defaults": "0.6"}, {"behavior.on.null.values": "fail"}, UNWRAP])
def test_s3_stops_at_a_tombstone_that_may_matter(run, bucket, settings):
    run(S3, s3_memory.SETTINGS | {"topics": "deletes", "format.class": "JsonFormat"} | settings, "is a tombstone")


@pytest.mark.slow
def test_s3_skips_a_truncate_that_has_no_directory(run, bucket):
    by_field = {"partitioner.class": "FieldPartitioner", "partition.field.name": "id"}
    run(S3, s3_memory.SETTINGS | {"format.class": "JsonFormat"} | by_field | HISTORY)
    lines = b"".join(s3_memory.objects(bucket).values()).splitlines()
    assert [json.loads(line).get("text") for line in lines] == ["a", None, "b"]
