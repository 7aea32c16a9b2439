"""The CPU priority of background work. Linux keeps it for each thread, so the test's process keeps its own."""

import os
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from moldau.core.base.priority import lower_priority


def in_thread(work):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(work).result()


def lowered():
    lower_priority(3)
    return in_thread(lambda: (os.nice(0), os.sched_getscheduler(0)))


@pytest.mark.parametrize("is_known_machine", [True, False])
def test_later_threads_inherit_the_lower_priority(monkeypatch, is_known_machine):
    if not is_known_machine:
        monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(machine="other"))
    policy = os.SCHED_BATCH if is_known_machine else os.sched_getscheduler(0)
    assert in_thread(lowered) == (min(19, os.nice(0) + 3), policy)
