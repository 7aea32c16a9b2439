"""Subscriptions and process managers share these options. Times are in seconds.

| Option | Default | Meaning |
|---|---|---|
| `start` | `"beginning"` | With `"end"`, only events after the very first start are handled. |
| `concurrency` | 16 | The handlers that run at once in a process, each for a different stream. |
| `retries` | 10 | Further attempts before parking. The count starts again after a restart or rebalance. |
| `backoff` | 0.5 | The pause before the first retry. It doubles with each retry. |
| `max_backoff` | 30 | The longest pause between retries. |
| `timeout` | 30 | The time for one attempt. An async handler is then cancelled and retried. |
| `stop_timeout` | 5 | The time that running handlers get at a stop or rebalance, before they are cancelled. |
| `hold_stream` | `True` | With `False`, a stream's later events pass its parked event, out of order. |
| `max_parked` | 1000 | The most parked events in a partition. |
| `buffer` | 2000 | The unfinished events of a partition in memory. Reading pauses at this limit. |
| `keep_finished` | 86400 | How long a process manager keeps the steps of a finished process. |

If a handler fails during `stop_timeout`, its event is delivered again instead of being parked. At `max_parked`, failing
events are retried without end and `/health` fails. A run with `once` raises instead.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal, TypedDict


class OptionArguments(TypedDict, total=False):
    start: Literal["beginning", "end"]
    concurrency: int
    retries: int
    backoff: float
    max_backoff: float
    timeout: float
    stop_timeout: float
    hold_stream: bool
    max_parked: int
    buffer: int
    keep_finished: float


@dataclass(frozen=True, slots=True)
class Options:
    """The checked options. The module's docstring explains them."""

    start: Literal["beginning", "end"] = "beginning"
    concurrency: int = 16
    retries: int = 10
    backoff: float = 0.5
    max_backoff: float = 30.0
    timeout: float = 30.0
    stop_timeout: float = 5.0
    hold_stream: bool = True
    max_parked: int = 1000
    buffer: int = 2000
    keep_finished: float = 86_400.0

    def __post_init__(self) -> None:
        if self.start not in ("beginning", "end"):
            raise ValueError(f'start must be "beginning" or "end", not {self.start!r}')
        for name, least in ("concurrency", 1), ("retries", 0), ("max_parked", 0), ("buffer", 1):
            value = getattr(self, name)
            if type(value) is not int or value < least:
                raise ValueError(f"{name} must be a whole number of {least} or more, not {value!r}")
        for name in ("backoff", "max_backoff", "timeout", "stop_timeout", "keep_finished"):
            value = getattr(self, name)
            if not isinstance(value, int | float) or not 0 <= value < math.inf:
                raise ValueError(f"{name} must be a number of seconds, 0 or more, not {value!r}")
        if not self.timeout:
            raise ValueError("timeout must be more than 0 seconds")
