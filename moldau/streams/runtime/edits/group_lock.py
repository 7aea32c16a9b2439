"""Keeps a program's processes from running while a rebuild replaces their state.

The rebuild joins the program's consumer group as its only member. It uses a different assignor than the program does,
so the group rejects the program's processes until the rebuild has left. If the rebuild is killed, its membership
expires.
"""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from threading import Event, Thread

from confluent_kafka import Consumer, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.errors import NotFound
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.editing.errors import ProgramIsRunning, RebuildInterrupted
from moldau.streams.runtime.assignors import STRATEGY
from moldau.streams.runtime.worker_context import ProgramContext

logger = logging.getLogger("moldau.streams")

_SESSION_TIMEOUT_MS = 9000
_JOIN_S = 15.0
_POLL_S = 0.05
_CLIENT_ID = "moldau-rebuild"


class GroupLock:
    """A lock on a program, held by being the only member of its consumer group."""

    def __init__(self, program: ProgramContext, cluster: Admin) -> None:
        self._app = program.plan.app
        self._cluster = cluster
        self._stopping = program.stopping
        self._topic = next(iter(program.plan.sources))  # any topic that the program may read
        self._wait_s = program.options.rebuild_wait_ms / 1000
        self._connection = program.connection.with_settings({STRATEGY: "roundrobin", "client.id": _CLIENT_ID})
        self._member = ""
        self.consumer: Consumer  # set while the lock is held

    @contextmanager
    def held(self, is_needed: Callable[[], bool], purpose: str) -> Iterator[None]:
        """Wait until the group is empty, and hold the lock during the block.

        If `is_needed` returns false during the wait, the block runs without the lock. This happens if another process
        has finished the same rebuild and is now running the program. Raise ProgramIsRunning after the timeout, and
        RebuildInterrupted after a stop request. `purpose` names in messages what needs the lock.
        """
        while self._await_empty_group(is_needed, purpose):
            with self._joined():
                if list(self._members()) == [self._member]:
                    yield
                    return
            self._stopping.wait(random.uniform(0, 2))  # back off, because another rebuild has joined at the same time
        yield

    def has_processes(self) -> bool:
        """Return whether the consumer group has a running process of the program. A rebuild does not count."""
        return any(client_id != _CLIENT_ID for client_id in self._members().values())

    def check(self) -> None:
        """Raise KafkaError if the membership has expired, as after a long pause."""
        if self._member not in self._members():
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"the rebuild is no longer a member of group {self._app}")

    def _members(self) -> dict[str, str]:
        """Return the client id of each group member, by member id."""
        try:
            return {member.id: member.client_id for member in self._cluster.group(self._app).members}
        except NotFound:
            return {}

    def _await_empty_group(self, is_needed: Callable[[], bool], purpose: str) -> bool:
        """Wait until the group has no members. Return False if the lock is no longer needed."""
        began_s = time.monotonic()
        warnings = LogLimiter(logger)
        while (members := self._members()) and not self._stopping.is_requested:
            warnings.warn(
                "%s waits until the other processes of %s have stopped, and then takes over", purpose, self._app
            )
            if not is_needed():
                return False
            if _CLIENT_ID in members.values():
                began_s = time.monotonic()
            if time.monotonic() - began_s > self._wait_s:
                raise ProgramIsRunning(
                    f"{purpose} cannot take over while {self._app} runs ({len(members)} processes). Nothing was "
                    "changed: stop them and repeat this command to continue, or increase moldau.rebuild.wait.ms"
                )
            self._stopping.wait(0.5)
        if self._stopping.is_requested:
            raise RebuildInterrupted
        return True

    @contextmanager
    def _joined(self) -> Iterator[None]:
        """Join the group without fetching, and keep the membership alive on a thread during the block."""
        settings = {"group.id": self._app, "enable.auto.commit": False, "session.timeout.ms": _SESSION_TIMEOUT_MS}
        assigned = Event()
        leaving = Event()

        def assign(consumer: Consumer, _partitions: list[TopicPartition]) -> None:
            consumer.assign([])  # take no partitions, so that nothing is fetched
            assigned.set()

        def poll() -> None:
            while not leaving.wait(_POLL_S):
                self.consumer.poll(0)  # do not block, because that would delay other threads' consumer calls

        with closing(self._connection.consumer({**settings, "heartbeat.interval.ms": 1000})) as self.consumer:
            self.consumer.subscribe([self._topic], on_assign=assign)
            thread = Thread(target=poll, name="rebuild lock", daemon=True)
            thread.start()
            try:
                self._member = (assigned.wait(_JOIN_S) and self.consumer.memberid()) or ""
                yield
            finally:
                leaving.set()
                thread.join()
