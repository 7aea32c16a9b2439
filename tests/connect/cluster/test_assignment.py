"""Assignments are complete and balanced, and move no more tasks than balance needs."""

from __future__ import annotations

from collections import Counter
from itertools import product
from random import Random

from moldau.connect.cluster.assignment import assign
from moldau.connect.cluster.config_state import TaskId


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
