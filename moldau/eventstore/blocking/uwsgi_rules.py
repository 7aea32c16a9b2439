"""Detects the uWSGI configurations in which a store's thread would deadlock a worker or stall.

uWSGI forks in C without telling Python. If another thread holds or waits for the GIL at that moment, the worker
deadlocks before any Python code runs. In the process that forks, a store must therefore stop its threads at the end of
every call.
"""

from __future__ import annotations

import os
import sys

_FORK_HOOK_OPTIONS = ("py-call-uwsgi-fork-hooks", "py-call-fork-hooks", "py-call-osafterfork")


def forks_without_hooks() -> bool:
    """Return whether uWSGI will fork workers from this process without telling Python."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id") or uwsgi.worker_id():
        return False
    forks = uwsgi.masterpid() == os.getpid() if uwsgi.masterpid() else uwsgi.numproc > 1
    return bool(forks) and not any(option in uwsgi.opt for option in _FORK_HOOK_OPTIONS)


def require_background_threads(job: str) -> None:
    """Raise RuntimeError if a background job would stall, or could deadlock workers."""
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        raise RuntimeError(
            f"{job} cannot start: uWSGI would pause it between requests. Run uWSGI with --enable-threads"
        )
    if forks_without_hooks():
        raise RuntimeError(
            f"{job} cannot start before uWSGI forks its workers, which could deadlock. "
            "Start it in a function with @uwsgidecorators.postfork, or run uWSGI with --lazy-apps"
        )
