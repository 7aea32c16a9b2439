"""Finds the threads that a test has started, directly or through other threads."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock


class OwnThreads:
    def __init__(self) -> None:
        self.started: set[threading.Thread] = set()

    def alive(self) -> set[threading.Thread]:
        return {thread for thread in set(self.started) if thread.is_alive()}


@contextmanager
def own_threads() -> Iterator[OwnThreads]:
    """Comparing `threading.enumerate()` would also find threads that a fixture of other tests starts meanwhile."""
    own = OwnThreads()
    caller = threading.current_thread()
    start = threading.Thread.start

    def recording_start(thread: threading.Thread) -> None:
        starter = threading.current_thread()
        if starter is caller or starter in own.started:
            own.started.add(thread)
        start(thread)

    with mock.patch.object(threading.Thread, "start", recording_start):
        yield own
