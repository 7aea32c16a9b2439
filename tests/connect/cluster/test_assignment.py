"""Assignments are complete and balanced, and move no more tasks than balance needs. Workers follow them."""

from __future__ import annotations

from collections import Counter
from itertools import count, product
from random import Random
from unittest.mock import Mock

import pytest

from moldau.connect.cluster import assigned_tasks
from moldau.connect.cluster import config_state as records
from moldau.connect.cluster.assignment import assign
from moldau.connect.cluster.config_state import ConfigState, TaskId
from tests.support.waiting import wait_until


def spread(workers: list[str], members: list[str]) -> int:
    counts = [workers.count(member) for member in members]
    return max(counts) - min(counts)


def test_no_balanced_assignment_moves_fewer_tasks() -> None:
    for seed in range(150):
        dice = Random(seed)
        members = dice.sample("wxyz", dice.randint(1, 3))
        every = [TaskId(name, number) for name in "abc" for number in range(3)]
        tasks = dice.sample(every, dice.randint(0, 6))
        previous = {task: dice.choice("wxyz") for task in every if dice.random() < 0.8}
        found = assign(tasks, members, previous)
        assert found.keys() == set(tasks), seed
        assert set(found.values()) <= set(members), seed
        assert spread(list(found.values()), members) <= 1, seed
        fewest = min(
            sum(previous.get(task) != worker for task, worker in zip(tasks, workers, strict=True))
            for workers in product(members, repeat=len(tasks))
            if spread(list(workers), members) <= 1
        )
        assert sum(previous.get(task) != found[task] for task in tasks) == fewest, seed
        assert assign(tasks, members, found) == found, seed
        assert assign(tasks[::-1], members[::-1], previous) == found, seed


def test_a_new_worker_takes_some_tasks_of_each_connector() -> None:
    tasks = [TaskId(name, number) for name in "ab" for number in range(4)]
    found = assign(tasks, ["old", "new"], dict.fromkeys(tasks, "old"))
    assert Counter(task.connector for task in tasks if found[task] == "new") == {"a": 2, "b": 2}


def test_without_workers_nothing_is_assigned() -> None:
    assert assign([TaskId("a", 0)], [], {}) == {}


def test_a_running_task_restarts_with_a_newer_committed_configuration(monkeypatch: pytest.MonkeyPatch) -> None:
    control = Mock()
    context = Mock()
    offsets = count()
    monkeypatch.setattr(assigned_tasks, "TaskControl", lambda *_: control)
    control.create.side_effect = lambda _name, given, *_: Mock(given=given, stopping=Mock(is_requested=False))
    context.statuses.state.latest.return_value = None
    state = context.configs.state = ConfigState()
    state.assignment[TaskId("a", 0)] = context.membership.name
    tasks = assigned_tasks.AssignedTasks(context)

    def configure(file: str) -> None:
        """Replay a whole change before an update, so that the worker never sees the connector without tasks."""
        division = records.division_records("a", [{}])
        for record in (records.connector_record("a", {"file": file}), *division, records.fencing_record("a", 1)):
            state.replay(next(offsets), *record)
        tasks.update()

    def running_files() -> list[str]:
        tasks.update()
        return [task.given["file"] for task in tasks.running.values()]

    configure("old")
    (old,) = tasks.running.values()
    assert running_files() == ["old"]
    old.request_stop.assert_not_called()
    configure("new")
    old.request_stop.assert_called_once()
    wait_until(lambda: running_files() == ["new"])
