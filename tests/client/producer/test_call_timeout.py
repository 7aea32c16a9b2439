"""Calls that end in time pass through; the others are left behind."""

from __future__ import annotations

import threading

import pytest

from moldau.client.errors import ResponseTimeout
from moldau.client.producer.call_timeout import TimedCalls


def test_calls_share_a_thread_that_ends_with_close() -> None:
    threads = []
    calls = TimedCalls("append")
    calls.run(60.0, lambda: threads.append(threading.current_thread()))
    with pytest.raises(ZeroDivisionError):
        calls.run(60.0, lambda: 1 // 0)
    calls.run(60.0, lambda: threads.append(threading.current_thread()))
    assert threads[0] is threads[1]
    calls.close()
    threads[0].join()


def test_a_call_that_times_out_is_left_on_a_daemon_thread() -> None:
    answer = threading.Event()
    with pytest.raises(ResponseTimeout, match=r"^commit offsets: no response within 0\.01 s$"):
        TimedCalls("commit offsets").run(0.01, answer.wait)
    (left,) = [thread for thread in threading.enumerate() if thread.name == "commit offsets"]
    assert left.daemon  # else it would hold up the end of the process
    answer.set()
    left.join()
