"""An instance of a program is ready once every partition has an owner, and it has restored its own partitions."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from moldau.client.errors import Unreachable
from moldau.client.model import MemberDescription
from moldau.streams.runtime import readiness
from moldau.streams.runtime.assignors import COOPERATIVE, TaskAssignor
from moldau.streams.runtime.process_pool import ProcessPool
from moldau.streams.runtime.readiness import ProcessProgress, progress_of, why_not_ready

INPUTS = {"orders": 2, "users": 2}


def group(assignments: dict[str, list[int]], *, is_consistent: bool = False) -> Mock:
    """Return a function that describes a group in which each member has these partitions of the anchor."""
    client_id = TaskAssignor(COOPERATIVE, INPUTS, has_sole_worker=is_consistent).client_id("moldau") + "@"
    members = [
        MemberDescription(member, client_id, "/127.0.0.1", None, tuple(("orders", number) for number in numbers))
        for member, numbers in assignments.items()
    ]
    return Mock(return_value=members)


def running(member: str, *numbers: int) -> ProcessProgress:
    return ProcessProgress("", member, frozenset((topic, number) for topic in INPUTS for number in numbers))


@pytest.mark.parametrize(
    ("assignments", "process", "reason"),
    [
        pytest.param({"old": [1], "new": []}, running("new"), readiness.REBALANCING, id="between the rounds"),
        pytest.param({"old": [1], "new": [0]}, running("new"), readiness.RESTORING, id="assignment not yet seen"),
        pytest.param({"old": [1], "new": [0]}, running("new", 0), "", id="restored"),
        pytest.param({"old": [0], "other": [1], "new": []}, running("new"), "", id="spare"),
        pytest.param({"old": [0, 1]}, running("new", 0), readiness.NOT_JOINED, id="expired"),
        pytest.param(
            {"old": [1], "new": [0]},
            ProcessProgress("", "new", frozenset([("orders", 0)])),
            readiness.RESTORING,
            id="only the anchor restored",
        ),
    ],
)
def test_the_groups_assignment_decides(
    assignments: dict[str, list[int]], process: ProcessProgress, reason: str
) -> None:
    assert why_not_ready([process], INPUTS, group(assignments)) == reason


def test_the_spare_of_a_consistent_program_is_ready_without_the_partitions_assigned_to_it() -> None:
    describe = group({"spare": [0], "worker": [1]}, is_consistent=True)
    assert why_not_ready([running("spare")], INPUTS, describe) == ""
    assert why_not_ready([running("worker", 1)], INPUTS, describe) == readiness.RESTORING


def test_an_instance_waits_for_all_its_processes() -> None:
    describe = group({"parent": [0], "child": [1]})
    parent = running("parent", 0)
    unstarted = ProcessPool([], 2).progress()
    assert why_not_ready([parent, *unstarted], INPUTS, describe) == readiness.NOT_JOINED
    assert why_not_ready([parent, running("child")], INPUTS, describe) == readiness.RESTORING
    assert why_not_ready([parent, running("child", 1)], INPUTS, describe) == ""


def test_an_error_of_the_cluster_is_not_shown() -> None:
    describe = Mock(side_effect=Unreachable("no broker answers at internal.example:9092"))
    assert why_not_ready([running("new")], INPUTS, describe) == readiness.NO_DESCRIPTION


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({"session": None}, readiness.NOT_JOINED),
        ({"session": None, "edits.progress": Mock()}, readiness.REBUILDING),
        ({"session": None, "problem": Mock()}, readiness.BLOCKED),
        ({"session.group.is_running": False, "session.group.restore_progress": None}, readiness.NOT_JOINED),
        ({"session.group.is_running": False}, readiness.RESTORING),
    ],
)
def test_a_process_that_is_not_running_says_what_it_waits_for(state: dict[str, Any], reason: str) -> None:
    worker = Mock(**{"edits.progress": None, "problem": None} | state)
    assert progress_of(worker) == ProcessProgress(reason)
