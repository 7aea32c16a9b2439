"""A task starts again after failures, with a wait that grows, and stops when it is asked."""

from __future__ import annotations

import threading
import time

from moldau.connect.runtime.tasks import ConnectorTaskFailed, TaskFenced, TaskState, WorkerTask
from moldau.worker.backoff import Backoff


class Waits(Backoff):
    """Remembers the waits, and waits for nothing."""

    def __init__(self) -> None:
        super().__init__(1, 8, lambda: 0.5)
        self.seen: list[float] = []

    def failed(self) -> float:
        self.seen.append(super().failed())
        return 0


def ended(task: WorkerTask) -> bool:
    return task.join(time.monotonic() + 60)


def test_it_starts_again_until_it_is_asked_to_stop() -> None:
    waits = Waits()

    def run(task: WorkerTask) -> None:
        if task.restarts == 4:
            task.stored(1)
        if task.restarts == 5:
            task.request_stop()
        raise RuntimeError("again")

    task = WorkerTask("a-0", run, waits)
    task.start()
    assert ended(task)
    assert waits.seen == [1, 2, 4, 8, 1, 2]
    assert task.state is TaskState.FAILED
    assert "RuntimeError: again" in task.trace


def test_once_it_ends_where_waiting_mends_nothing() -> None:
    lives = []

    def run(task: WorkerTask) -> None:
        lives.append(task.restarts)
        raise ConnectorTaskFailed("no") if len(lives) == 3 else OSError("away")

    task = WorkerTask("a-0", run, Waits(), once=True)
    task.start()
    assert ended(task)
    assert lives == [0, 1, 2]
    assert isinstance(task.failure, ConnectorTaskFailed)


def test_who_was_taken_over_waits_longest() -> None:
    failed = threading.Event()

    def run(task: WorkerTask) -> None:
        failed.set()
        raise TaskFenced("another")

    waits = Waits()
    task = WorkerTask("a-0", run, waits)
    task.start()
    assert failed.wait(60)
    task.request_stop()
    assert ended(task)
    assert waits.seen == []
    assert task.trace == "another"


def test_a_restart_ends_the_wait() -> None:
    lives: list[int] = []

    def run(task: WorkerTask) -> None:
        lives.append(1)
        if len(lives) == 2:
            task.request_stop()
            return
        task.restart()
        raise OSError("away")

    task = WorkerTask("a-0", run, Backoff(1000, 1000, lambda: 0.5))
    task.start()
    assert ended(task)
    assert len(lives) == 2
