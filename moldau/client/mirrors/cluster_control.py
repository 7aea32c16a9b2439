"""Implements `MirrorControl` for a real cluster: changes a mirror, polls its status, and limits the waiting time."""

from __future__ import annotations

import math
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Self

from moldau.client.config import Connection
from moldau.client.mirrors.mirror_admin import alter_mirror, mirror_status
from moldau.client.mirrors.offset_caps import cap_offsets
from moldau.client.mirrors.status import MirrorStatus
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError, some_of
from moldau.core.protocol.mirrors import MIRRORING


class MirrorTimeout(MoldauError):
    """A mirror has not reached the awaited state in time."""

    def __init__(self, summary: str, reasons: list[str]) -> None:
        super().__init__(f"{summary}: {some_of(reasons)}")
        self.reasons = reasons


class ClusterMirrorControl:
    """The `MirrorControl` for a real cluster. Use it as a context manager.

    It gives up once its waits have lasted `timeout_s`, or a copying mirror has had problems for `patience_s`.
    `on_wait` receives the length and the reasons of each pause.
    """

    def __init__(
        self,
        connection: Connection,
        name: str,
        timeout_s: float,
        on_wait: Callable[[float, list[str]], None] | None = None,
        *,
        patience_s: float = math.inf,
    ) -> None:
        self.name = name
        self.connection = connection
        self.brokers = BrokerPool(connection)
        self.offset_changes: list[str] = []  # a sentence for each group whose offsets were above the end
        self.notes: list[str] = []  # the notes of the latest status in which the mirror was still copying
        self.narrow: Callable[[MirrorStatus], MirrorStatus] = lambda status: status  # can leave out unrelated topics
        self._timeout_s = timeout_s
        self._deadline: float | None = None
        self._on_wait = on_wait
        self._patience_s = patience_s
        self._troubles: list[str] = []  # the problems in the latest status
        self._troubled_s = 0.0  # the length of all pauses since the latest status without problems
        self._longest_pause: tuple[float, list[str]] = (0.0, [])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.brokers.close()

    def status(self) -> MirrorStatus:
        status = self.narrow(mirror_status(self.brokers, self.name))
        self._troubles = list(status.troubles) if status.state == MIRRORING and not status.promoting else []
        if status.state == MIRRORING:
            self.notes = status.notes
        return status

    def alter(self, settings: Mapping[str, str]) -> None:
        alter_mirror(self.brokers, self.name, settings)

    def unique_text(self) -> str:
        return uuid.uuid4().hex

    def wait(self, seconds: float, reasons: list[str]) -> None:
        """Sleep for `seconds`. Raise MirrorTimeout with the reasons if the time is up."""
        self._deadline = self._deadline or time.monotonic() + self._timeout_s
        self._troubled_s = self._troubled_s + seconds if self._troubles else 0.0
        if self._troubled_s > self._patience_s:
            raise MirrorTimeout(f"mirror {self.name} cannot continue", self._troubles)
        # Remember the reasons for the longest pause, so that a timeout error can report them. They name the topics that
        # still receive records in the source cluster.
        if seconds >= self._longest_pause[0]:
            self._longest_pause = seconds, reasons
        if time.monotonic() >= self._deadline:
            reasons = list(dict.fromkeys([*self._longest_pause[1], *reasons, *self._troubles]))
            raise MirrorTimeout(f"gave up waiting for mirror {self.name} after {self._timeout_s:g} s", reasons)
        if self._on_wait is not None:
            self._on_wait(seconds, reasons)
        time.sleep(seconds)

    def cap_offsets(self, ends: Mapping[tuple[str, int], int]) -> None:
        self.offset_changes += cap_offsets(self.connection, ends)
