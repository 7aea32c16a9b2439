"""A task shows what its sink knows to be wrong, even if no record arrives."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.views import task_view
from tests.support.apps.connect_rig import ConnectRig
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
