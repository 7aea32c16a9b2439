"""Which of uWSGI's processes may run background jobs, and keep the store's thread."""

from __future__ import annotations

import os
import sys
import threading
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.eventstore import MemoryLog, SyncStore
from moldau.eventstore.blocking.uwsgi_rules import require_background_threads
from tests.support.apps.accounts import EVENTS

MASTER = {"worker_id": lambda: 0, "masterpid": os.getpid, "numproc": 2, "opt": {}, "has_threads": 1}


@pytest.mark.parametrize(
    ("differences", "advice"),
    [
        ({}, "postfork"),
        ({"masterpid": lambda: 0}, "postfork"),
        ({"masterpid": lambda: 0, "numproc": 1}, ""),
        ({"masterpid": os.getppid}, ""),  # a mule
        ({"opt": {"py-call-uwsgi-fork-hooks": True}}, ""),
        ({"worker_id": lambda: 1}, ""),
        ({"worker_id": lambda: 1, "has_threads": 0}, "--enable-threads"),
    ],
)
def test_a_job_starts_only_where_its_thread_can_run(
    differences: dict[str, Any], advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(**MASTER | differences))
    with pytest.raises(RuntimeError, match=advice) if advice else nullcontext():
        require_background_threads("the job")


@pytest.mark.parametrize("worker_id", [0, 1])
def test_only_a_worker_keeps_the_stores_thread_between_calls(worker_id: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def own_locals(_store: object) -> dict[str, Any]:
        return vars(local)

    local = threading.local()
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(**MASTER | {"worker_id": lambda: worker_id}))
    with SyncStore("accounts", EVENTS, log=MemoryLog()) as store:
        assert (store.run(own_locals) is store.run(own_locals)) == bool(worker_id)


def test_a_store_starts_no_job_in_the_master(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(**MASTER))
    with SyncStore("accounts", EVENTS, log=MemoryLog()) as store, pytest.raises(RuntimeError, match="before uWSGI"):
        store.start(lambda opened: opened.end())
