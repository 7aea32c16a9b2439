"""Waiting for a broker to apply a metadata change. The controller responds before the brokers have fetched it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

POLL_S = 0.05


def read_until(read: Callable[[], T], is_current: Callable[[T], bool], timeout_s: float) -> T:
    """The first value that shows the change, or the last one that was read when the time is over."""
    deadline = time.monotonic() + timeout_s
    while not is_current(value := read()) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    return value
