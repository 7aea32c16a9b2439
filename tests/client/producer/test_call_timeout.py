"""Calls that end in time pass through; the others are left behind."""

from __future__ import annotations

import threading

import pytest

from moldau.client.errors import ResponseTimeout
from moldau.client.producer.call_timeout import call_within


def test_a_call_within_the_timeout_completes() -> None:
    done: list[int] = []
    call_within(60.0, "append", lambda: done.append(1))
    assert done == [1]


def test_an_exception_of_the_call_reaches_its_caller() -> None:
    with pytest.raises(ZeroDivisionError):
        call_within(60.0, "divide", lambda: 1 // 0)


def test_a_call_that_times_out_is_left_on_a_daemon_thread() -> None:
    answer = threading.Event()
    with pytest.raises(ResponseTimeout, match=r"^commit offsets: no response within 0\.01 s$"):
        call_within(0.01, "commit offsets", answer.wait)
    (left,) = [thread for thread in threading.enumerate() if thread.name == "commit offsets"]
    assert left.daemon  # else it would hold up the end of the process
    answer.set()
    left.join()
