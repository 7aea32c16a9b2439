"""Decides whether an instance of a stream program, with all its `--processes`, has joined and restored its state.

A process cannot tell that alone. In a cooperative rebalance, a new member first gets an empty assignment, while the
previous owners give up partitions. It gets these partitions in a second round. Between the rounds it looks like a
spare, but some partitions have no owner. So the group's description decides: every partition must have an owner, and
the instance must have restored those that are assigned to it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from moldau.client.model import MemberDescription
from moldau.core.base.errors import MoldauError

if TYPE_CHECKING:
    from moldau.streams.runtime.worker import StreamWorker

NOT_JOINED = "it has not joined its consumer group yet"
REBUILDING = "it is rebuilding its state, and takes over when the program's other processes have stopped"
BLOCKED = "it is waiting or retrying; its log and /status say why"
RESTORING = "it is restoring its state"
REBALANCING = "its consumer group is rebalancing"
NO_DESCRIPTION = "it cannot describe its consumer group"


class ProcessProgress(NamedTuple):
    """Says how far one process has come with its start.

    `waiting` is the reason why it is not running, or "" if it is. Only a running process reports its member id, and the
    partitions whose state it has restored.
    """

    waiting: str = NOT_JOINED
    member: str = ""
    restored: frozenset[tuple[str, int]] = frozenset()


def progress_of(worker: StreamWorker) -> ProcessProgress:
    """Return the progress of this process's worker. Any thread may call this function."""
    if worker.edits.progress is not None:
        return ProcessProgress(REBUILDING)
    session = worker.session
    if session is not None and session.group.is_running:
        return ProcessProgress("", session.group.member, frozenset(session.group.open))
    if session is not None and session.group.restore_progress is not None:
        return ProcessProgress(RESTORING)
    return ProcessProgress(NOT_JOINED if worker.problem is None else BLOCKED)


def why_not_ready(
    processes: Sequence[ProcessProgress],
    inputs: Mapping[str, int],
    describe: Callable[[], Sequence[MemberDescription]],
) -> str:
    """Return why an instance with these processes is not ready, or "" if it is.

    `inputs` has the partition count of each topic with tasks. `describe` fetches the members of the program's group.
    """
    for process in processes:
        if process.waiting:
            return process.waiting
    try:
        members = describe()
    except MoldauError:
        return NO_DESCRIPTION
    restored = {process.member: process.restored for process in processes}
    if not restored.keys() <= {member.id for member in members}:
        return NOT_JOINED
    for topic, count in inputs.items():
        for partition in range(count):
            owner = next((member.id for member in members if member.reads(topic, partition)), None)
            if owner is None:
                return REBALANCING
            if owner in restored and (topic, partition) not in restored[owner]:
                return RESTORING
    return ""
