"""How `moldau connector snapshot` follows a request, with a scripted worker and clock."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.services.connector_snapshot import SnapshotFollower, request_when_started
from moldau.client.connect_rest import (
    ConnectorStatus,
    ConnectRejected,
    ConnectUnreachable,
    SnapshotPhase,
    SnapshotStatus,
    TaskStatus,
)


def request(state: str, rows: int = 0) -> SnapshotStatus:
    return SnapshotStatus("id", "t", SnapshotPhase(state), namespace="public", rows=rows)


class Worker:
    """Gives one response for each second, and then repeats the last. None stands for an outage."""

    timeout_s = 5

    def __init__(self, *responses: list[SnapshotStatus] | None, task_state: str = "RUNNING") -> None:
        self.responses = responses
        self.task_state = task_state
        self.now_s = 0

    def snapshots(self, _name: str) -> list[SnapshotStatus]:
        if (response := self.responses[min(self.now_s, len(self.responses) - 1)]) is None:
            raise ConnectUnreachable("cannot reach Connect")
        return response

    def connector(self, name: str) -> ConnectorStatus:
        return ConnectorStatus(name, "source", "RUNNING", "", (TaskStatus(0, self.task_state, ""),), {})

    def sleep(self, _wait_s: float) -> None:
        self.now_s += 1

    def follow(self: Any, *, to_end: bool = True) -> SnapshotStatus:
        return SnapshotFollower(self, "shop", "id", lambda: self.now_s, self.sleep).follow(to_end=to_end)


def test_a_long_snapshot_is_followed_through_a_restart(capsys: pytest.CaptureFixture[str]) -> None:
    early, late = [request("reading", 1000)], [request("reading", 2000)]
    worker = Worker([], *[early] * 8, None, None, [], late, [request("finished", 2500)])
    assert worker.follow().rows == 2500
    assert capsys.readouterr().err == "public.t: 1,000 rows so far\npublic.t: 2,000 rows so far\n"


def test_without_waiting_it_returns_once_the_request_is_stored() -> None:
    assert Worker([], [request("queued")]).follow(to_end=False).state is SnapshotPhase.QUEUED


@pytest.mark.parametrize(
    ("worker", "cause", "step"),
    [
        (Worker([]), "has not stored", "repeat this command"),
        (Worker([request("queued")], None), "cannot reach", "continues"),
        (Worker([request("queued")], task_state="FAILED"), "shop is FAILED", "continues"),
    ],
)
def test_it_gives_up_if_nothing_works_on_the_request(worker: Worker, cause: str, step: str) -> None:
    with pytest.raises(CliError, match=cause) as raised:
        worker.follow()
    assert (raised.value.code, step in str(raised.value.hint)) == (Exit.TIMEOUT, True)


class StartingWorker(Worker):
    """Rejects requests until the second `started_s`."""

    def __init__(self, started_s: int, task_state: str) -> None:
        super().__init__(task_state=task_state)
        self.started_s = started_s

    def request_snapshot(self, _name: str, _table: str, **_: bool) -> str:
        if self.now_s < self.started_s:
            raise ConnectRejected(409, "shop is not running")
        return "id"

    def request(self: Any) -> str:
        return request_when_started(self, "shop", "t", blocking=False, clock=lambda: self.now_s, sleep=self.sleep)


def test_a_request_waits_within_the_timeout_for_a_connector_that_starts() -> None:
    assert StartingWorker(3, "UNASSIGNED").request() == "id"
    with pytest.raises(CliError) as raised:
        StartingWorker(9, "UNASSIGNED").request()
    assert raised.value.code is Exit.TIMEOUT


def test_a_request_does_not_wait_for_a_failed_connector() -> None:
    with pytest.raises(ConnectRejected):
        StartingWorker(1, "FAILED").request()
