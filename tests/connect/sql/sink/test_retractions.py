"""A retraction deletes the result that it names, or is skipped with a warning. It never becomes a row."""

from __future__ import annotations

import json
from typing import Any

import pytest
from confluent_kafka import Message

from moldau.connect.records import TopicPartition
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.sink.sink_conversion import SinkConversion
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.connect.sql.conftest import Target, on_servers

UPSERT = {"insert.mode": "upsert", "pk.mode": "record_key", "pk.fields": "id"}
RETRACT = [("moldau.retraction", b"true")]
CHANGES = [
    (1, None, []),
    (1, None, RETRACT),
    (1, 7, []),  # corrected
    (2, 5, []),
    (2, 5, RETRACT),  # removed
    (3, 8, []),
    (3, None, RETRACT),
    (3, 9, RETRACT),  # the row has another result
]


@on_servers
@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "rows", "skipped"),
    [
        ({}, [(1, 0), (1, 7), (2, 5), (3, 8)], 4),
        (UPSERT, [(1, 7), (2, 5), (3, 8)], 4),
        (UPSERT | {"delete.enabled": "true"}, [(1, 7), (3, 8)], 2),
    ],
)
def test_a_retraction_is_never_stored(
    target: Target, settings: dict[str, str], rows: list[Any], skipped: int, caplog: pytest.LogCaptureFixture
) -> None:
    target.sql(f"CREATE TABLE t (id int {'PRIMARY KEY' if settings else ''}, paid int)")
    common = {"name": "sink", "connector.class": "JdbcSink", "topics": "t", "connection.url": target.url}
    config = validate_config(common | settings, WorkerSettings({}))
    place = TopicPartition("t", 0)
    messages = []
    for offset, (key, paid, headers) in enumerate(CHANGES):
        value = json.dumps({"id": key, "paid": paid}).encode()
        messages.append(Message(topic="t", partition=0, offset=offset, key=b"%d" % key, value=value, headers=headers))
    sink: Any = config.make()
    try:
        sink.start()
        sink.open([place])
        conversion = SinkConversion(config, config.make_chain(), takes_rows=sink.takes_rows, tolerates=False)
        sink.put(conversion.convert(messages, {place: len(messages)}).records)
    finally:
        sink.stop()
    assert sorted(target.sql("SELECT id, coalesce(paid, 0) FROM t")) == rows
    assert sink.counts["skipped_retractions"] == skipped
    assert "may keep outdated results" in caplog.text


def put_sessions(sqlite: Target, bound: str, records: list[tuple[bytes, list[Any]]], *, applies: bool = True) -> None:
    """Write a session from 10 to 80 with each key and list of headers, into a table whose key has `bound`."""
    sqlite.sql(f"CREATE TABLE t (page text, window_start int, window_end int, seen json, PRIMARY KEY (page, {bound}))")
    settings = {"name": "sink", "connector.class": "JdbcSink", "topics": "t", "connection.url": sqlite.url}
    keyed = UPSERT | {"pk.fields": f"page,{bound}", "delete.enabled": "true"}
    config = validate_config(settings | keyed, WorkerSettings({}))
    place = TopicPartition("t", 0)
    value = b'{"page":"a","window_start":10,"window_end":80,"seen":[1]}'
    sink: Any = config.make()
    sink.handles_revisions = applies
    try:
        sink.start()
        sink.open([place])
        conversion = SinkConversion(config, config.make_chain(), takes_rows=sink.takes_rows, tolerates=False)
        for offset, (key, headers) in enumerate(records):
            message = Message(topic="t", partition=0, offset=offset, key=key, value=value, headers=headers)
            sink.put(conversion.convert([message], {place: offset + 1}).records)
    finally:
        sink.stop()


def test_a_sessions_end_is_not_stored_as_its_start(sqlite: Target) -> None:
    with pytest.raises(Exception, match="must name window_end instead of window_start"):
        put_sessions(sqlite, "window_start", [(b'["a",10]', []), (b'["a",80]', [])])
    assert sqlite.sql("SELECT page, window_start, window_end FROM t") == [("a", 10, 80)]


def test_a_retracted_session_is_deleted_by_its_end(sqlite: Target) -> None:
    put_sessions(sqlite, "window_end", [(b'["a",80]', []), (b'["b",80]', []), (b'["a",80]', RETRACT)])
    assert sqlite.sql("SELECT page FROM t") == [("b",)]


def test_a_sink_that_ignores_revisions_compares_a_session_before_it_deletes_it(sqlite: Target) -> None:
    put_sessions(sqlite, "window_end", [(b'["a",80]', []), (b'["a",80]', RETRACT)], applies=False)
    assert sqlite.sql("SELECT page FROM t") == [("a",)]


def test_a_sink_that_ignores_revisions_stores_any_part_as_the_start(sqlite: Target) -> None:
    put_sessions(sqlite, "window_start", [(b'["a",80]', [])], applies=False)
    assert sqlite.sql("SELECT page, window_start FROM t") == [("a", 80)]
