"""The table gets each record once, whatever happens around a commit."""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from pyiceberg.exceptions import CommitFailedException

from moldau.connect.batching import TargetUnavailable
from moldau.connect.fingerprinting import LastRecord
from moldau.connect.iceberg.table import TableChanged
from moldau.connect.iceberg.timed_calls import TimedCalls
from moldau.connect.records import TopicPartition
from moldau.core.base.errors import ConfigError
from tests.support.apps.iceberg_lake import PLACE, TABLE, Lake, numbered, s3_properties
from tests.support.apps.s3_memory import drain, records_of
from tests.support.apps.s3_server import S3Server

pytestmark = pytest.mark.slow


def test_tasks_that_commit_at_the_same_time_keep_each_others_offsets(lake: Lake) -> None:
    lake.serve_rest()
    first = lake.sink()
    second = lake.sink(partition=1)
    lake.next_commit = lambda apply: (drain(second, numbered([10, 11], 1)), apply())
    drain(first, numbered([0, 1]))
    assert lake.numbers() == [0, 1, 10, 11]
    assert lake.stored_manifests() == lake.used_manifests()
    other = TopicPartition("logs", 1)
    assert lake.sink().open([PLACE, other]) == {PLACE: 2, other: 12}
    assert lake.sink(name="another").open([PLACE]) == {}


def test_a_commit_that_succeeds_after_its_timeout_is_stored_once(lake: Lake) -> None:
    lake.serve_rest()
    sink = lake.sink()
    drain(sink, numbered([0]))
    may_apply = threading.Event()
    is_applied = threading.Event()
    lake.next_commit = lambda apply: (may_apply.wait(), apply(), is_applied.set())
    lake.callback(may_apply.set)
    impatient = lake.sink({"moldau.catalog.timeout.ms": "2000"})
    with pytest.raises(TargetUnavailable, match="no response within 2000 ms"):
        drain(impatient, numbered([1, 2]))
    may_apply.set()
    assert is_applied.wait(60)
    assert impatient.tick()
    assert lake.numbers() == [0, 1, 2]
    assert impatient.flush({PLACE: 3}) == {PLACE: 3}


def test_unanswered_calls_cannot_pile_up() -> None:
    calls = TimedCalls(1)
    answer = threading.Event()
    try:
        for message in ["no response"] * 16 + ["16 requests are unanswered"]:
            with pytest.raises(TimeoutError, match=message):
                calls.call(answer.wait)
    finally:
        answer.set()


def test_a_task_commits_early_when_it_needs_many_files(lake: Lake) -> None:
    sink = lake.sink({"iceberg.tables.default-partition-by": "truncate(n, 2)", "buffer.max.files": "3"})
    sink.put(numbered([0, 1, 2]))
    sink.put(numbered([3]))
    assert not sink.tick()
    sink.put(numbered([4]))
    assert sink.tick()
    assert (lake.numbers(), sink.counts["objects"]) == ([0, 1, 2, 3, 4], 3)
    assert not sink.tick()


def test_a_frozen_task_cannot_commit_after_its_successor(lake: Lake) -> None:
    frozen = lake.sink()
    frozen.put(numbered([0, 1]))
    drain(lake.sink(), numbered([0]))
    with pytest.raises(TableChanged, match="another task has written logs-0"):
        drain(frozen, numbered([2]))
    frozen.close([PLACE])
    assert lake.numbers() == [0]


def test_a_task_that_freezes_after_checking_the_offsets_cannot_commit(lake: Lake) -> None:
    lake.serve_rest()
    frozen = lake.sink()
    lake.next_commit = lambda apply: (drain(lake.sink(), numbered([0, 1])), apply())
    with pytest.raises(TableChanged):
        drain(frozen, numbered([0, 1]))
    assert lake.numbers() == [0, 1]


@pytest.mark.parametrize("applied", ["at once", "never", "during the retry"])
def test_a_commit_of_unknown_outcome_is_stored_once(lake: Lake, applied: str) -> None:
    def time_out(apply: Callable[[], Any]) -> None:
        if applied == "at once":
            apply()
            compact_and_expire(lake)
        if applied == "during the retry":
            lake.next_commit = lambda retry: (apply(), retry())
        raise TimeoutError

    lake.serve_rest()
    sink = lake.sink()
    lake.next_commit = time_out
    with pytest.raises(TargetUnavailable):
        drain(sink, numbered([0, 1]))
    drain(sink, numbered([2]))
    assert lake.numbers() == [0, 1, 2]


@pytest.mark.parametrize("meanwhile", ["nothing", "another task commits", "another tool compacts"])
def test_a_commit_that_is_applied_and_then_rejected_keeps_its_files(lake: Lake, meanwhile: str) -> None:
    def repeat(apply: Callable[[], Any]) -> None:
        apply()
        if meanwhile == "another task commits":
            drain(other, numbered([9], 1))
        if meanwhile == "another tool compacts":
            lake.table.overwrite(lake.table.scan().to_arrow())
        apply()

    lake.serve_rest()
    sink = lake.sink()
    other = lake.sink(partition=1)
    drain(sink, numbered([0]))
    lake.next_commit = repeat
    drain(sink, numbered([1]))
    drain(sink, numbered([2]))
    assert lake.numbers() == ([0, 1, 2, 9] if meanwhile == "another task commits" else [0, 1, 2])
    assert lake.stored_manifests() == lake.used_manifests()


def test_a_commit_that_is_rejected_and_then_applied_keeps_its_files(lake: Lake) -> None:
    def reject(apply: Callable[[], Any]) -> None:
        lake.next_commit = lambda retry: (apply(), retry())
        raise CommitFailedException

    lake.serve_rest()
    sink = lake.sink()
    lake.next_commit = reject
    drain(sink, numbered([0]))
    assert lake.numbers() == [0]


def test_a_schema_change_that_is_applied_and_then_rejected_is_found(lake: Lake) -> None:
    lake.serve_rest()
    sink = lake.sink()
    drain(sink, numbered([0]))
    wider = records_of([{"n": 1, "text": "new"}], 1)
    lake.next_commit = lambda apply: (apply(), apply())
    with pytest.raises(TargetUnavailable):
        sink.put(wider)
    drain(sink, wider)
    assert lake.rows() == [{"n": 0, "text": None}, {"n": 1, "text": "new"}]


def compact_and_expire(lake: Lake) -> None:
    lake.table.overwrite(lake.table.scan().to_arrow())
    lake.table.maintenance.expire_snapshots().older_than(datetime(3000, 1, 1, tzinfo=UTC)).commit()
    assert [snapshot.summary["moldau.connector"] for snapshot in lake.table.snapshots()] == [None]


def test_offsets_survive_compaction_and_expiry_by_another_tool(lake: Lake) -> None:
    sink = lake.sink()
    drain(sink, numbered([0]))
    sink.put(numbered([1]))
    compact_and_expire(lake)
    assert lake.sink().open([PLACE]) == {PLACE: 1}
    drain(sink, numbered([2]))
    assert lake.numbers() == [0, 1, 2]


def test_offsets_are_released_only_after_the_interval(lake: Lake) -> None:
    sink = lake.sink()
    sink.put(numbered([0]))
    lake.now_s = 299
    assert not sink.tick()
    assert sink.flush({PLACE: 5}) == {}  # A transform has dropped four records.
    lake.now_s = 300
    assert sink.tick()
    assert sink.flush({PLACE: 5}) == lake.sink().open([PLACE]) == {PLACE: 5}
    lake.now_s = 1000
    assert not sink.tick()


def test_memory_stays_within_the_buffer_size(lake: Lake) -> None:
    sink = lake.sink({"buffer.max.bytes": "4000000"})
    before = pa.total_allocated_bytes()
    for start in range(0, 2000, 10):
        sink.put(records_of([{"n": number, "text": "x" * 10_000} for number in range(start, start + 10)], start))
        assert pa.total_allocated_bytes() - before < 10_000_000
        sink.tick()
    sink.close([PLACE])
    assert lake.numbers() == list(range(2000))


def test_offsets_can_be_changed_and_reset(lake: Lake) -> None:
    frozen = lake.sink()
    drain(lake.sink(), numbered([0]))
    lake.sink().change_offsets({PLACE: 7})
    assert lake.sink().open([PLACE]) == {PLACE: 7}
    lake.sink().change_offsets(None)
    assert lake.sink().open([PLACE]) == {}
    with pytest.raises(TableChanged):
        drain(frozen, numbered([0]))


def test_a_recreated_topic_is_read_from_its_beginning(lake: Lake) -> None:
    sink = lake.sink()
    drain(sink, numbered([0, 1]))
    with pytest.raises(TableChanged, match="went back"):
        sink.put(numbered([0]))
    sink.topic_ids = {"logs": "second"}
    assert sink.open([PLACE]) == {PLACE: 0}
    drain(sink, numbered([0]))
    assert sink.open([PLACE]) == {PLACE: 1}


def test_a_dropped_table_fails_the_task(lake: Lake) -> None:
    sink = lake.sink()
    sink.put(numbered([0]))
    lake.catalog.drop_table(TABLE)
    with pytest.raises(TableChanged, match="was dropped"):
        drain(sink, numbered([1]))


def test_the_stored_format_of_offsets_opens(lake: Lake) -> None:
    stored = '{"logs":{"0":{"commit":"5e1f","offset":3,"topic_id":"first","last":[2,"9a",4]},"1":{"commit":"77"}}}'
    lake.sink().put(numbered([0]))
    lake.table.transaction().set_properties({"moldau.offsets.lake": stored}).commit_transaction()
    sink = lake.sink()
    assert sink.open([PLACE, TopicPartition("logs", 1)]) == {PLACE: 3}
    assert sink.stored_records() == {PLACE: LastRecord(2, "9a", 4)}
    lake.table.transaction().set_properties({"moldau.offsets.lake": stored[:-1]}).commit_transaction()
    with pytest.raises(ConfigError, match="is damaged"):
        lake.sink()


@pytest.mark.external
def test_an_outage_of_s3_is_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with (
        S3Server(tmp_path / "s3") as store,
        Lake(tmp_path, {"warehouse": "s3://lake/tables", **s3_properties(store.url)}) as lake,
    ):
        sink = lake.sink()
        drain(sink, numbered([0]))
        store.kill()
        with pytest.raises(TargetUnavailable):
            drain(sink, numbered([1]))
        store.start()
        assert sink.tick()
        assert lake.numbers() == [0, 1]
