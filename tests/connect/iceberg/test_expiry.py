"""The sink expires snapshots only from the start of the history, and deletes only files that no snapshot uses."""

from __future__ import annotations

import time

import pytest
from pyiceberg.table.snapshots import ancestors_of

from moldau.connect.iceberg.sink import IcebergSink
from tests.support.apps.iceberg_lake import Lake, numbered
from tests.support.apps.s3_memory import drain

pytestmark = pytest.mark.slow

HOUR_S = 3600
ONE_HOUR = {
    "moldau.snapshot.retention.ms": "3600000",
    "iceberg.tables.auto-create-props.commit.manifest.min-count-to-merge": "2",
}


def append(lake: Lake, sink: IcebergSink, number: int) -> int:
    """Commit one record, and return the id of its snapshot."""
    drain(sink, numbered([number]))
    return lake.table.current_snapshot().snapshot_id


def append_later(lake: Lake, sink: IcebergSink, number: int, hours: int = 2) -> int:
    """Commit one record at a time when the table's snapshots are some hours old."""
    lake.now_s = time.time() + hours * HOUR_S
    return append(lake, sink, number)


def history(lake: Lake) -> list[int]:
    """Return the ids of the table's snapshots, after checking that all are ancestors of the current one."""
    table = lake.table
    ancestors = [each.snapshot_id for each in ancestors_of(table.current_snapshot(), table.metadata)]
    assert set(ancestors) == {each.snapshot_id for each in table.snapshots()}
    return ancestors[::-1]


@pytest.mark.parametrize("kind", ["tag", "branch", "other tool", "other sink"])
def test_expiry_stops_at_a_snapshot_that_must_stay(lake: Lake, caplog: pytest.LogCaptureFixture, kind: str) -> None:
    sink = lake.sink(ONE_HOUR)
    append(lake, sink, 0)
    if kind == "other tool":
        lake.table.append(lake.table.scan().to_arrow().slice(0, 0))
        kept = lake.table.current_snapshot().snapshot_id
    else:
        kept = append(lake, lake.sink(name="another") if kind == "other sink" else sink, 1)
    if kind == "tag":
        lake.table.manage_snapshots().create_tag(kept, "audit").commit()
    if kind == "branch":
        lake.table.manage_snapshots().create_branch(kept, "audit").commit()
    later = [append(lake, sink, 2), append_later(lake, sink, 3), append_later(lake, sink, 4, hours=4)]
    assert history(lake) == [kept, *later]
    assert lake.used_manifests() <= lake.stored_manifests()
    assert caplog.text.count(f"stops at snapshot {kept}") == 1


def test_expiry_deletes_the_files_of_its_snapshots(lake: Lake, caplog: pytest.LogCaptureFixture) -> None:
    sink = lake.sink(ONE_HOUR)
    append(lake, sink, 0)
    append(lake, sink, 1)
    old = lake.used_manifests()
    last = append_later(lake, sink, 2)
    assert (history(lake), lake.numbers(), sink.counts["expired_snapshots"]) == ([last], [0, 1, 2], 2)
    assert not old & lake.stored_manifests()
    assert not caplog.text


def test_two_sinks_expire_each_snapshot_by_its_writers_retention(lake: Lake) -> None:
    sink = lake.sink(ONE_HOUR)
    other = lake.sink({"moldau.snapshot.retention.ms": "10800000"}, name="another")
    append(lake, sink, 0)
    later = [append(lake, other, 1), append(lake, sink, 2), append(lake, other, 3), append_later(lake, sink, 4)]
    assert history(lake) == later
    last = append_later(lake, sink, 5, hours=4)
    assert history(lake) == [last]
    unlimited = append(lake, lake.sink(name="another"), 6)
    last = append_later(lake, sink, 7, hours=6)
    assert history(lake) == [unlimited, last]
    assert lake.numbers() == list(range(8))


@pytest.mark.parametrize(("stored", "count"), [("3600000", 1), ("an hour", 3)])
def test_the_stored_format_of_a_retention_opens(lake: Lake, stored: str, count: int) -> None:
    append(lake, lake.sink(name="another"), 0)
    lake.table.transaction().set_properties({"moldau.retention.ms.another": stored}).commit_transaction()
    sink = lake.sink(ONE_HOUR)
    append(lake, sink, 1)
    append_later(lake, sink, 2)
    assert len(history(lake)) == count


def test_a_branch_keeps_its_files_and_rolled_back_snapshots_expire(lake: Lake) -> None:
    sink = lake.sink(ONE_HOUR)
    fork = append(lake, sink, 0)
    lake.table.manage_snapshots().create_branch(fork, "trial").commit()
    lake.table.append(lake.table.scan().to_arrow(), branch="trial")
    trial = lake.table.snapshot_by_name("trial").snapshot_id
    append(lake, sink, 1)
    lake.table.manage_snapshots().rollback_to_snapshot(fork).commit()
    last = append_later(lake, sink, 2)
    assert [each.snapshot_id for each in lake.table.snapshots()] == [trial, last]
    assert lake.table.scan(snapshot_id=trial).to_arrow()["n"].to_pylist() == [0, 0]


@pytest.mark.parametrize("response", ["ignores it", "applies it and fails"])
def test_an_expiry_without_a_clear_result_deletes_nothing(lake: Lake, response: str) -> None:
    def expire(apply):
        if response == "applies it and fails":
            apply()
            raise TimeoutError

    def commit(apply):
        apply()
        lake.next_commit = expire

    lake.serve_rest()
    sink = lake.sink(ONE_HOUR)
    append(lake, sink, 0)
    old = lake.used_manifests()
    lake.next_commit = commit
    append_later(lake, sink, 1)
    assert old <= lake.stored_manifests()
    assert (lake.numbers(), sink.counts["expired_snapshots"]) == ([0, 1], 0)


def test_a_task_warns_of_an_earlier_gap(lake: Lake, caplog: pytest.LogCaptureFixture) -> None:
    sink = lake.sink(ONE_HOUR)
    cut_off, gap, _ = (append(lake, sink, number) for number in range(3))
    lake.sink(ONE_HOUR)
    assert not caplog.text
    lake.table.maintenance.expire_snapshots().by_id(gap).commit()
    lake.sink(ONE_HOUR)
    assert f"may have a gap after snapshot {cut_off}" in caplog.text


@pytest.mark.parametrize("removable", [3, 1])
def test_a_catalog_that_takes_one_snapshot_per_request_loses_the_oldest_first(lake: Lake, removable: int) -> None:
    def apply_some(apply, left=removable + 1):
        """Apply the append and some removals, and ignore the next one."""
        if left:
            apply()
            lake.next_commit = lambda later: apply_some(later, left - 1)

    lake.serve_rest()
    lake.takes_one_snapshot = True
    sink = lake.sink(ONE_HOUR)
    old = [append(lake, sink, number) for number in range(3)]
    lake.next_commit = apply_some
    last = append_later(lake, sink, 3)
    assert (history(lake), sink.counts["expired_snapshots"]) == ([*old[removable:], last], removable)
    assert lake.used_manifests() <= lake.stored_manifests()
    assert sum("/snap-" in path for path in lake.stored_manifests()) == 4 - removable
