"""Computes which worker runs which task, without any I/O.

Workers are balanced by task count, not by load. Their task counts differ by at most one, and as few tasks as possible
are moved.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from moldau.connect.cluster.config_state import TaskId


def assign(tasks: Collection[TaskId], members: Collection[str], previous: Mapping[TaskId, str]) -> dict[TaskId, str]:
    """Return the worker of each task, moving as few tasks as possible from the `previous` assignment.

    Where there is a choice, the tasks of a connector go to different workers.
    """
    if not members:
        return {}
    owned: dict[str, list[TaskId]] = {member: [] for member in sorted(members)}
    unassigned: list[TaskId] = []
    for task in sorted(tasks):
        owned.get(previous.get(task, ""), unassigned).append(task)

    least, larger = divmod(len(tasks), len(owned))
    fullest_first = sorted(owned, key=lambda member: -len(owned[member]))
    quota = {member: least + (rank < larger) for rank, member in enumerate(fullest_first)}
    siblings = {member: Counter(task.connector for task in own) for member, own in owned.items()}
    for member, own in owned.items():
        while len(own) > quota[member]:
            _, task = max((siblings[member][task.connector], task) for task in own)
            own.remove(task)
            siblings[member][task.connector] -= 1
            unassigned.append(task)

    for task in sorted(unassigned):
        *_, member = min(
            (siblings[member][task.connector], len(own), member)
            for member, own in owned.items()
            if len(own) < quota[member]
        )
        owned[member].append(task)
        siblings[member][task.connector] += 1
    return {task: member for member, own in owned.items() for task in own}
