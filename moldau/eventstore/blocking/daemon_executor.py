"""The executor of a store's event loop, and of a subscription's plain handlers.

Python stops its own executors when the main thread ends, though other threads may still use the store. It also waits
for their work at exit, which may be a connection attempt.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


class DaemonExecutor(ThreadPoolExecutor):  # asyncio accepts no other base class
    """Has a thread for each concurrent job: a job may call the store, and so wait for another job."""

    def __init__(self, name: str = "moldau-store-worker") -> None:
        super().__init__()
        self._name = name
        self._jobs: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._workers: list[threading.Thread] = []

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if not self._idle.acquire(blocking=False):
            worker = threading.Thread(target=self._work, name=self._name, daemon=True)
            worker.start()
            self._workers.append(worker)
        future: Future[T] = Future()
        self._jobs.put((future, partial(fn, *args, **kwargs)))
        return future

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            run_into(*job)
            del job  # an idle thread must not keep its arguments alive
            self._idle.release()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002
        workers, self._workers = self._workers, []
        for _ in workers:
            self._jobs.put(None)
        for worker in workers if wait else ():
            worker.join()


def run_into(future: Future[T], function: Callable[[], T]) -> None:
    """Call the function and give its outcome to the future, unless that was cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the future raises it
            future.set_exception(error)
