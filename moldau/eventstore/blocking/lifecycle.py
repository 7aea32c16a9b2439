"""Starts a store's thread when it is needed, and ends it: on closing, at exit and around a fork.

An idle store is closed before a fork and opened again by the next call, so the child inherits nothing of it. That is
the only safe way with SQLite, which keeps its locks per process. A busy store goes on in the parent. Its copy in the
child is never used or finalized: closing it would unregister the parent's sockets and checkpoint its databases.
"""

from __future__ import annotations

import atexit
import ctypes
import os
import threading
import time
from collections.abc import Callable, Collection

from moldau.eventstore.blocking.call import Call, Outcome, StoreClosed
from moldau.eventstore.blocking.store_thread import StoreThread, Work
from moldau.eventstore.store import Store

STOP_WAIT_S = 10.0

_lock = threading.RLock()  # reentrant for signal handlers and the garbage collector
_running: dict[Lifecycle, StoreThread] = {}
_stopping: set[StoreThread] = set()


class Lifecycle:
    """The thread of one `SyncStore`. Each thread gets a new store."""

    def __init__(self, new_store: Callable[[], Store]) -> None:
        self._new_store = new_store
        self.closed = False

    @property
    def is_running(self) -> bool:
        return self in _running

    def submit(self, work: Work, done: Callable[[Outcome], None] | None = None) -> Call:
        with _lock:
            if self.closed:
                raise StoreClosed("the store is closed")
            thread = _running.get(self)
            if thread is None:
                thread = _running[self] = StoreThread(self._new_store)
            return thread.submit(work, done)

    def close(self) -> None:
        with _lock:
            self.closed = True
            thread = self.release()
        _join([thread] if thread else [])

    def release(self) -> StoreThread | None:
        """Stop the thread without waiting. No call may be submitted meanwhile."""
        thread = _running.pop(self, None)
        if thread is not None:
            _stopping.difference_update([each for each in _stopping.copy() if not each.is_alive])
            _stopping.add(thread)
            thread.stop()
        return thread


def _join(threads: Collection[StoreThread]) -> None:
    deadline = time.monotonic() + STOP_WAIT_S
    for thread in threads:
        thread.join(max(deadline - time.monotonic(), 0))
        if not thread.is_alive:
            _stopping.discard(thread)


def _at_exit() -> None:
    """A later exit handler may still use a store, which then opens again."""
    with _lock:
        for lifecycle in list(_running):
            lifecycle.release()
    _join(_stopping.copy())


def _before_fork() -> None:
    _lock.acquire()
    for lifecycle, thread in list(_running.items()):
        if thread.is_idle:
            lifecycle.release()
    _join(_stopping.copy())


def _in_child() -> None:
    for thread in (*_running.values(), *_stopping):
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(thread))  # a global would be finalized at exit
    _running.clear()
    _stopping.clear()
    _lock.release()


atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_lock.release, after_in_child=_in_child)
