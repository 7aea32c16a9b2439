"""Each log line becomes a document of its own, and each keyed row replaces its earlier version."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from moldau.connect import SourceRecord
from moldau.connect.log_keys import log_header
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.source.source_conversion import SourceConversion
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.web.elasticsearch import ElasticsearchSink
from moldau.core.base.backoff import Backoff
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.fake_search import FakeSearch
from tests.support.apps.log_transforms import settings_of
from tests.support.apps.web_server import Delivery, records_of

ONLY_NUMBER = {"transforms": "t", "transforms.t.type": "ReplaceField$Value", "transforms.t.include": "n"}
RENAME = {"transforms": "t", "transforms.t.type": "RenameFields", "transforms.t.renames": "severity:level"}
HASH = settings_of("Redact", {"regex.name": "/.+", "mode": "hash", "hash.secret": "sixteen characters"})
PLAIN = {"parser": "json", "parser.log.fields": "false"}
PARSED = {"parser": "json"}
LINE = {"timestamp": 1_700_000_000_000, "severity": "info", "message": "hello", "host": "web1"}


@pytest.fixture
def search() -> Iterator[FakeSearch]:
    with FakeSearch() as running:
        yield running


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "sink"),
    [
        pytest.param(PARSED | RENAME, {}, id="the source renames"),
        pytest.param(PARSED | ONLY_NUMBER | {"producer.override.linger.ms": "1"}, {}, id="librdkafka produces"),
        pytest.param(PARSED, ONLY_NUMBER, id="the sink drops", marks=pytest.mark.prove),
        pytest.param(PLAIN | HASH, {}, id="the source hashes the key", marks=pytest.mark.prove),
        pytest.param(PLAIN, HASH, id="the sink hashes the key"),
        pytest.param({"value.converter": "StringConverter"}, {}, id="only the sink parses"),
    ],
)
def test_each_line_of_a_file_becomes_a_document(
    rig: ConnectRig, search: FakeSearch, source: dict[str, str], sink: dict[str, str]
) -> None:
    rig.input.write_text("".join(f'{{"n": {number}}}\n' for number in range(3)))
    rig.once(rig.source() | {"connector.class": "FileStreamSource"} | source)
    rig.once(
        {"name": "out", "connector.class": "ElasticsearchSink", "topics": "lines", "connection.url": search.url} | sink
    )
    assert sorted(document["n"] for document in search.documents("lines").values()) == [0, 1, 2]


@pytest.mark.parametrize(
    ("transforms", "is_marked"),
    [
        ({}, False),
        (RENAME, True),
        ({"transforms": "t", "transforms.t.type": "HoistField$Key", "transforms.t.field": "name"}, True),
        ({"transforms": "t", "transforms.t.type": "ValueToKey", "transforms.t.fields": "message"}, False),
    ],
)
def test_a_source_marks_its_own_keys_only_where_fields_may_be_missing(
    transforms: dict[str, str], is_marked: bool
) -> None:
    given = {"name": "journal", "connector.class": "JournaldSource", "topic": "logs", **transforms}
    config = validate_config(given, WorkerSettings({}))
    hosts = ["web1", "web2"]
    with config.open_converters({}):
        conversion = SourceConversion(config, WorkerTask("journal-0", lambda _: None, Backoff(1, 1)))
        records, _ = conversion.convert([SourceRecord("logs", {**LINE, "host": host}, host) for host in hosts])
    assert [log_header(host) in record.headers for record, host in zip(records, hosts, strict=True)] == [is_marked] * 2


@pytest.mark.parametrize(
    ("value", "transforms"),
    [
        pytest.param(
            {**LINE, "file": "/a.log"},
            settings_of("MaskField$Value", {"fields": "file", "replacement": "hidden"}),
            id="masked with its field",
        ),
        pytest.param({"n": 1}, HASH, id="hashed"),
    ],
)
def test_a_source_marks_a_key_that_it_has_masked_or_hashed(value: dict[str, Any], transforms: dict[str, str]) -> None:
    given = {"name": "file", "connector.class": "FileStreamSource", "file": "/a.log", "topic": "logs"}
    config = validate_config(given | PARSED | transforms | {"key.converter": "StringConverter"}, WorkerSettings({}))
    with config.open_converters({}):
        conversion = SourceConversion(config, WorkerTask("file-0", lambda _: None, Backoff(1, 1)))
        (record,), _ = conversion.convert([SourceRecord("logs", dict(value), "/a.log")])
    assert record.key != b"/a.log"
    assert log_header(record.key.decode()) in record.headers


@pytest.mark.parametrize(
    ("key", "value", "marked_key", "documents"),
    [
        ("web1", {"n": 1}, "web1", 2),
        ("web1", {"@timestamp": 1, "severity": "info", "message": "hello", "host": "web1"}, None, 2),
        pytest.param('"web1"', {"n": 1}, "web1", 2, id="written by JsonConverter"),
        pytest.param('{"schema": {"type": "string"}, "payload": "web1"}', {"n": 1}, "web1", 2, id="with a schema"),
        pytest.param('{"name": "web1"}', {"n": 1}, "web1", 2, id="hoisted"),
        pytest.param('{"name": "web1", "id": 7}', {"n": 1}, "web1", 1, id="a part of a new key"),
        pytest.param("ann", {"n": 1}, "web1", 1, id="a line with a new key"),
        pytest.param("/index.html", {"views": 1}, None, 1, id="a count by path"),
        pytest.param("10.0.0.1", {"sender": "10.0.0.1", "message": "up"}, None, 1, id="a row by address"),
        pytest.param("a1", {"@timestamp": 1, "severity": "error", "message": "full"}, None, 1, id="an alert by id"),
    ],
)
def test_only_the_key_of_a_log_line_is_no_id(
    search: FakeSearch, key: str, value: dict[str, Any], marked_key: str | None, documents: int
) -> None:
    headers = [log_header(marked_key)] if marked_key else []
    records = records_of(value, value, keys=[key, key], headers=headers)
    Delivery(ElasticsearchSink("out", {"connection.url": search.url})).run(records)
    assert len(search.documents("logs")) == documents
