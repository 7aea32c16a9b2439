"""S3Sink on obstore's memory store, with a hook around each request, and a clock that tests set."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pyarrow.parquet as pq
from obstore.store import MemoryStore, ObjectStore

from moldau.connect.records import SinkRecord, TopicPartition
from moldau.connect.s3.bucket import Bucket
from moldau.connect.s3.sink import S3Sink
from tests.support.apps.s3_server import settings_for

PLACE = TopicPartition("logs", 0)
# The address is never used.
SETTINGS = {**settings_for("http://127.0.0.1:1"), "s3.upload.threads": "1"}


class _Hooked:
    """Calls `hook` before each request and after it."""

    def __init__(self, store: ObjectStore, hook: Callable[[], None]) -> None:
        self._store = store
        self._hook = hook

    def __getattr__(self, name: str) -> Any:
        def request(*arguments: Any, **named: Any) -> Any:
            self._hook()
            result = getattr(self._store, name)(*arguments, **named)
            result = list(result) if name == "list" else result
            self._hook()
            return result

        return request


class MemoryS3Sink(S3Sink):
    """A worker's instances share the class's `store` and `hook`."""

    store: ObjectStore = MemoryStore()
    hook: Callable[[], None] = staticmethod(lambda: None)
    now_s = 1_700_000_000.0  # 2023-11-14 22:13:20 UTC

    def clock(self) -> float:  # type: ignore[override]
        return self.now_s

    def open_bucket(self) -> Bucket:
        hooked: Any = _Hooked(self.store, lambda: self.hook())
        return Bucket(hooked, self.bucket)


def started(store: ObjectStore, settings: Mapping[str, str], topic_id: str = "first") -> MemoryS3Sink:
    sink = MemoryS3Sink("lake", {**SETTINGS, **settings})
    sink.store = store
    sink.topic_ids = {"logs": topic_id}
    sink.start()
    return sink


def records_of(values: Sequence[Any], start: int = 0, **more: Any) -> list[SinkRecord]:
    return [SinkRecord("logs", 0, offset, None, value, **more) for offset, value in enumerate(values, start)]


def drain(sink: S3Sink, records: Sequence[SinkRecord]) -> None:
    sink.put(records)
    sink.draining = True
    written = {each.origin: each.offset + 1 for each in records}
    assert sink.flush(written) == written


def written(records: Sequence[SinkRecord], settings: Mapping[str, str]) -> dict[str, bytes]:
    """The objects that these records become in an empty bucket."""
    store = MemoryStore()
    sink = started(store, settings)
    sink.open(sorted({each.origin for each in records}))
    drain(sink, records)
    return objects(store)


def objects(store: ObjectStore, prefix: str = "topics") -> dict[str, bytes]:
    keys = sorted(each["path"] for page in store.list(prefix) for each in page)
    return {key: bytes(store.get(key).bytes()) for key in keys}


def rows(found: Mapping[str, bytes]) -> list[Any]:
    """The records in JSON and Parquet objects."""
    values: list[Any] = []
    for key, content in found.items():
        if key.endswith(".parquet"):
            values += pq.ParquetFile(io.BytesIO(content)).read(use_threads=False).to_pylist()
        else:
            values += map(json.loads, content.splitlines())
    return values
