"""A source's task shows the input that stays unreadable, and what a call that does not return waits for."""

from __future__ import annotations

import pytest

from moldau.connect.files.source import FileSource
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.views import task_view
from moldau.connect.testing import MemoryTopics
from moldau.core.base.backoff import Backoff


@pytest.fixture
def task() -> WorkerTask:
    return WorkerTask("c", lambda _: None, Backoff(1, 1))


def test_only_a_problem_that_lasts_is_shown(task: WorkerTask) -> None:
    shown = []
    for now_s, problems in (0, ["gone"]), (2, []), (60, ["gone"]), (62, ["gone"]), (70, ["gone"]), (71, []):
        task.note_progress(now_s, problems)
        shown += [(now_s, error.message) for error in task_view(task).errors]
    assert shown == [(70, "gone")]


def test_a_stalled_source_shows_what_it_waits_for(task: WorkerTask) -> None:
    task.connector = source = FileSource("c", {"file": "a.log", "topic": "t"})
    source.wait_reason, task.progress_s = "it waits", float("inf")
    assert task_view(task).errors == []
    task.progress_s = 1
    assert [error.message for error in task_view(task).errors] == ["it waits"]


@pytest.mark.parametrize(("pattern", "lacks_input"), [("*.txt", True), ("*.log", False)])
def test_a_pattern_without_a_match_is_shown_until_the_first_record(task, tmp_path, pattern, lacks_input) -> None:
    (tmp_path / "a.log").touch()
    task.connector = FileSource("c", {"file": f"{tmp_path}/{pattern}", "topic": "t"})
    MemoryTopics().run(task.connector)
    assert task_view(task).progress.lacks_input is lacks_input
    task.stored(1)
    assert not task_view(task).progress.lacks_input


def test_unavailable_metadata_is_shown_but_is_not_unreadable_input(task: WorkerTask) -> None:
    class WithoutMetadata(FileSource):
        metadata_problem = "the API server is away"

    task.connector = WithoutMetadata("c", {"file": "a.log", "topic": "t"})
    view = task_view(task)
    assert (view.progress.lacks_metadata, view.progress.has_unreadable) == (True, False)
    assert [error.message for error in view.errors] == ["the API server is away"]
