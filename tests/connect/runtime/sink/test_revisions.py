"""In a worker, the sinks for files and web services mark or apply the corrections of a stream program."""

from __future__ import annotations

import io
import json
from itertools import product
from typing import Any

import fastavro
import pytest
from obstore.store import MemoryStore

from tests.connect.corrections import (
    FINAL,
    RESULTS,
    RETRACT,
    WITH_SCHEMAS,
    Result,
    final_results,
    produce_results,
    revision,
)
from tests.support.apps import s3_memory
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.fake_search import FakeSearch
from tests.support.apps.web_server import WebServer

pytestmark = pytest.mark.slow


def run(rig: ConnectRig, kind: str, settings: dict[str, str]) -> None:
    assert rig.once({"name": "out", "connector.class": kind, "topics": "lines"} | settings).failure is None


def file_rows(rig: ConnectRig, settings: dict[str, str]) -> list[dict[str, Any]]:
    run(rig, "FileStreamSink", {"file": str(rig.output)} | settings)
    return list(map(json.loads, rig.output.read_text().splitlines()))


@pytest.mark.parametrize("settings", [{"format": "json"}, {"value.converter": "StringConverter"}])
def test_a_file_has_marks_only_on_corrections(rig: ConnectRig, settings: dict[str, str]) -> None:
    produce_results(rig)
    rows = file_rows(rig, settings)
    assert ["_revision" in row for row in rows] == [bool(result.headers) for result in RESULTS]
    assert final_results(rows) == FINAL


@pytest.mark.old_defaults
def test_the_old_defaults_add_no_marks(rig: ConnectRig) -> None:
    produce_results(rig)
    assert [tuple(row.values()) for row in file_rows(rig, {"format": "json"})] == [result[:3] for result in RESULTS]


def test_a_transform_does_not_remove_the_marks(rig: ConnectRig) -> None:
    produce_results(rig, [Result("a", 0, 3, (revision(1),))])
    keep = {"transforms": "keep", "transforms.keep.type": "ReplaceField$Value", "transforms.keep.include": "views"}
    assert file_rows(rig, {"format": "json"} | keep) == [{"views": 3, "_revision": 1, "_retracted": False}]


def test_equal_rows_without_a_key_are_retracted_one_by_one(rig: ConnectRig) -> None:
    row = Result("a", 0, 1)
    corrections = [row._replace(headers=(revision(1), RETRACT)), Result("a", 0, 2, (revision(1),))]
    produce_results(rig, [row, row, *corrections], has_keys=False)
    assert final_results(file_rows(rig, {"format": "json"}), has_keys=False) == [("a", 0, 1), ("a", 0, 2)]


@pytest.mark.parametrize(
    ("form", "settings"),
    [
        *product(["JsonFormat", "ParquetFormat", "AvroFormat"], [{}, WITH_SCHEMAS]),
        ("ByteArrayFormat", {"value.converter": "ByteArrayConverter"}),
    ],
)
def test_s3_files_have_the_marks(
    rig: ConnectRig, form: str, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3_memory.MemoryS3Sink, "store", store := MemoryStore())
    others = [Result("other", start, 1) for start in range(300)]  # enough for the path that decodes columns
    produce_results(rig, [*RESULTS, *others], has_schemas=settings is WITH_SCHEMAS)
    run(rig, "tests.support.apps.s3_memory:MemoryS3Sink", {"s3.bucket.name": "lake", "format.class": form} | settings)
    files = s3_memory.objects(store)
    if form == "AvroFormat":
        rows: list[Any] = [row for content in files.values() for row in fastavro.reader(io.BytesIO(content))]
    else:
        rows = s3_memory.rows(files)
    assert len(files) <= 2
    assert final_results(rows) == [other[:3] for other in others] + FINAL


def test_a_web_service_gets_the_marks(rig: ConnectRig) -> None:
    produce_results(rig)
    with WebServer() as server:
        run(rig, "HttpSink", {"http.api.url": server.url})
    assert final_results([row for request in server.accepted for row in json.loads(request.body)]) == FINAL


def test_a_collector_gets_the_marks(rig: ConnectRig) -> None:
    produce_results(rig, [Result("a", 0, 3, (revision(7),))])
    with WebServer() as server:
        run(rig, "OtlpSink", {"otlp.endpoint": server.url, "otlp.protocol": "http/json"})
    assert b'{"key":"_revision","value":{"intValue":"7"}}' in server.accepted[0].body


def documents(rig: ConnectRig, settings: dict[str, str]) -> list[dict[str, Any]]:
    with FakeSearch() as search:
        run(rig, "ElasticsearchSink", {"connection.url": search.url, "key.converter": "StringConverter"} | settings)
        return list(search.documents("lines").values())


@pytest.mark.parametrize("method", ["insert", "upsert"])
def test_elasticsearch_applies_corrections_by_key(rig: ConnectRig, method: str) -> None:
    produce_results(rig)
    assert sorted(tuple(row.values()) for row in documents(rig, {"write.method": method})) == FINAL


def test_elasticsearch_marks_corrections_without_a_key(rig: ConnectRig) -> None:
    produce_results(rig, has_keys=False)
    assert final_results(documents(rig, {})) == FINAL


@pytest.mark.old_defaults
def test_with_the_old_defaults_elasticsearch_deletes_no_retracted_result(rig: ConnectRig) -> None:
    produce_results(rig, [Result("a", 0, 3), Result("a", 0, 3, (RETRACT,))])
    assert documents(rig, {}) == [{"page": "a", "window_start": 0, "views": 3}]
