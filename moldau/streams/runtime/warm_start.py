"""Keeps a process with standbys out of its consumer group until it can take over tasks without a pause."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from moldau.client.model import MemberDescription
from moldau.core.base.errors import KafkaError
from moldau.streams.runtime.assignors import TaskAssignor
from moldau.streams.runtime.process_identity import ProcessIdentity
from moldau.streams.runtime.standbys import Standbys
from moldau.streams.runtime.state_restorer import RestoreInterrupted
from moldau.streams.runtime.worker_context import WorkerContext

logger = logging.getLogger("moldau.streams")

_MEMBERS_CHECK_S = 1.0  # how often a process that catches up checks whether others still work
_CONFLICT_CHECK_S = 0.2  # how often it checks whether the processes that it cannot join have stopped


class WarmStart:
    """The time before a process joins its group. `members` fetches the group's current members."""

    def __init__(
        self,
        worker: WorkerContext,
        identity: ProcessIdentity,
        assignor: TaskAssignor,
        members: Callable[[], Sequence[MemberDescription]],
    ) -> None:
        self._worker = worker
        self._identity = identity
        self._assignor = assignor
        self._members = members
        self._check_due_s = 0.0

    def run(self, standbys: Standbys, report: Callable[[str], None]) -> None:
        """Load all state while other processes do the work. Without them, waiting would only delay the results.

        `report` gets the reason why the process cannot join yet, and at last an empty string.
        """
        with suppress(RestoreInterrupted):
            self._poll()
            self._identity.remove_predecessor(self._worker.connection)  # lets the others take over its partitions
            standbys.catch_up(self._poll)
            logged = ""
            while (conflict := self._conflict()) and not self._worker.stopping.wait(_CONFLICT_CHECK_S):
                if conflict != logged:
                    logger.warning("%s", logged := conflict)
                    report(conflict)
                standbys.follow(())
        report("")

    def _poll(self) -> None:
        """Raise RestoreInterrupted after a stop request, or if no other process is in the group."""
        if self._worker.stopping.is_requested:
            raise RestoreInterrupted
        if time.monotonic() >= self._check_due_s:
            self._check_due_s = time.monotonic() + _MEMBERS_CHECK_S
            if all(member.id == self._identity.predecessor for member in self._members()):
                raise RestoreInterrupted

    def _conflict(self) -> str:
        """Return why this process cannot share the tasks with the group's members, or an empty string."""
        try:
            self._assignor.check(self._members())
        except KafkaError as error:
            return str(error)
        return ""
