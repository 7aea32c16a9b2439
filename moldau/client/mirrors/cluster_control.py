"""Carries out the steps of a promotion, or of any other wait for a mirror, on a real cluster."""

from __future__ import annotations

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


class MirrorTimeout(MoldauError):
    """A mirror has not reached the awaited state in time."""


class ClusterMirrorControl:
    """The `MirrorControl` for a real cluster. Use it as a context manager.

    It gives up once its waits have lasted `timeout_s`. `on_wait` receives the reasons for each pause.
    """

    def __init__(
        self, connection: Connection, name: str, timeout_s: float, on_wait: Callable[[list[str]], None] | None = None
    ) -> None:
        self.name = name
        self.connection = connection
        self.brokers = BrokerPool(connection)
        self.offset_changes: list[str] = []  # a sentence for each group whose offsets were above the end
        self._timeout_s = timeout_s
        self._deadline: float | None = None
        self._on_wait = on_wait

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.brokers.close()

    def status(self) -> MirrorStatus:
        return mirror_status(self.brokers, self.name)

    def alter(self, settings: Mapping[str, str]) -> None:
        alter_mirror(self.brokers, self.name, settings)

    def unique_text(self) -> str:
        return uuid.uuid4().hex

    def wait(self, seconds: float, reasons: list[str]) -> None:
        """Sleep for `seconds`. Raise MirrorTimeout with the reasons if the time is up."""
        self._deadline = self._deadline or time.monotonic() + self._timeout_s
        if time.monotonic() >= self._deadline:
            raise MirrorTimeout(f"mirror {self.name} is still waiting after {self._timeout_s:g} s: {some_of(reasons)}")
        if self._on_wait is not None:
            self._on_wait(reasons)
        time.sleep(seconds)

    def cap_offsets(self, ends: Mapping[tuple[str, int], int]) -> None:
        self.offset_changes += cap_offsets(self.connection, ends)
