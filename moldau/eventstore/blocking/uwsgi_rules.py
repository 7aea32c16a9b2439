"""Under uWSGI, create the store at import, and start jobs in a function with `@uwsgidecorators.postfork`.

uWSGI forks without telling Python, and a thread that runs at that moment can deadlock the worker.

- In the process that forks, each call opens and closes the store, and `start` raises `RuntimeError`. Finish or close
  iterators before the import ends. None of this applies with `--lazy-apps` or `--py-call-uwsgi-fork-hooks`.
- Calls work without `--enable-threads`. But `start` then raises `RuntimeError`, because the job would pause between
  requests.
- With `--gevent`, call `gevent.monkey.patch_all()` at the top of your module, because `--gevent-monkey-patch` patches
  only after the jobs have started. In this mode SIGTERM does not close the store, so a subscription's partitions move
  only after `session.timeout.ms`.

Implementation:
If another thread holds or awaits the GIL when uWSGI forks in C, the
worker deadlocks before any of our code runs. So no thread may outlive a call in the process that forks.
"""

from __future__ import annotations

import os
import sys

_FORK_HOOK_OPTIONS = ("py-call-uwsgi-fork-hooks", "py-call-fork-hooks", "py-call-osafterfork")


def forks_without_hooks() -> bool:
    """Whether uWSGI will fork workers from this process without telling Python."""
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
