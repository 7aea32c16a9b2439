"""A task shows what its sink knows to be wrong, even if no record arrives."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.offsets.repair import repair
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.views import task_view
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.waiting import wait_until

STORED = """
CREATE TABLE moldau_connect_offsets (connector text, topic text, "partition" int, next_offset int);
INSERT INTO moldau_connect_offsets VALUES ('out', 'moldau:wrong unmatched_rows my table', 0, 5);
"""


@pytest.mark.essential
def test_a_stored_wrong_copy_is_shown_until_its_row_is_deleted(rig: ConnectRig, tmp_path: Path) -> None:
    config = {"name": "out", "connector.class": "JdbcSink", "topics": "lines"}
    with closing(sqlite3.connect(tmp_path / "copy.db")) as database, rig.worker() as worker:
        database.executescript(STORED)
        (task,) = worker.create(config | {"connection.url": f"jdbc:sqlite:{tmp_path}/copy.db"}).tasks
        wait_until(lambda: task_view(task).progress.has_differences)
        assert "The copy of my table is wrong" in task_view(task).errors[0].message
        assert task.state is TaskState.RUNNING
        database.executescript("DELETE FROM moldau_connect_offsets WHERE topic LIKE 'moldau:wrong%'")
        wait_until(lambda: not task_view(task).progress.has_differences)


def strict_sink(tmp_path: Path) -> dict[str, str]:
    return {
        "name": "out",
        "connector.class": "JdbcSink",
        "topics": "lines",
        "connection.url": f"jdbc:sqlite:{tmp_path}/copy.db",
        "auto.create": "true",
        "defaults": "0.7",
    }


@pytest.mark.slow
@pytest.mark.parametrize("bad", [b"no JSON", b'{"id": "text"}'], ids=["by the converter", "by the target"])
def test_a_skipped_change_outlasts_a_restart(rig: ConnectRig, tmp_path: Path, bad: bytes) -> None:
    upsert = {"insert.mode": "upsert", "pk.mode": "record_value", "pk.fields": "id", "errors.tolerance": "all"}
    config = strict_sink(tmp_path) | upsert
    for value in (b'{"id": 1}', bad):
        rig.produce(value, [SnapshotMark(2, "lines", SnapshotState.KEPT).header])
        assert rig.once(config).failure is None
    with rig.worker() as worker:
        (task,) = worker.create(config).tasks
        wait_until(lambda: "a bad change was skipped" in task.differences)


@pytest.mark.slow
def test_a_sink_without_settings_reports_a_change_that_it_cannot_read(rig: ConnectRig, tmp_path: Path) -> None:
    rig.produce(b"no JSON", [SnapshotMark(2, "lines", SnapshotState.READ, 1).header])
    with rig.worker() as worker:
        (task,) = worker.create(strict_sink(tmp_path) | {"errors.tolerance": "all"}).tasks
        wait_until(lambda: "a bad change was skipped" in task.differences)


@pytest.mark.slow
def test_a_new_target_is_reported_until_it_is_rebuilt(rig: ConnectRig, tmp_path: Path) -> None:
    config = strict_sink(tmp_path)
    rig.produce(b'{"id": 1}')
    rig.once(config)
    for file in tmp_path.glob("copy.db*"):
        file.unlink()
    rig.produce(b'{"id": 2}')
    rig.once(config)
    with rig.worker() as worker:
        (task,) = worker.create(config).tasks
        wait_until(lambda: "lacks earlier records" in task.differences)
    settings = WorkerSettings(QUICK)
    repair(validate_config(config, settings), settings, rig.connection, "rebuild")
    rig.once(config)
    with closing(sqlite3.connect(tmp_path / "copy.db")) as database:
        assert database.execute("SELECT id FROM lines").fetchall() == [(1,), (2,)]
        assert not database.execute("SELECT * FROM moldau_connect_offsets WHERE topic LIKE 'moldau:wrong%'").fetchall()


@pytest.mark.slow
def test_an_idle_sink_writes_again_what_a_restore_has_removed(rig: ConnectRig, tmp_path: Path) -> None:
    config = strict_sink(tmp_path) | {"moldau.target.check.ms": "1"}
    for value in (b'{"id": 1}', b'{"id": 2}'):
        rig.produce(value)
    with closing(sqlite3.connect(tmp_path / "copy.db")) as database, rig.worker() as worker:
        (task,) = worker.create(config).tasks
        wait_until(lambda: task.records == 2)
        with database:
            database.execute("DELETE FROM lines WHERE id = 2")
            database.execute("UPDATE moldau_connect_offsets SET next_offset = 1 WHERE topic = 'lines'")
        wait_until(lambda: database.execute("SELECT id FROM lines").fetchall() == [(1,), (2,)])
