"""Promotes a mirror: stops copying from the source cluster, and makes the copied topics writable.

All I/O goes through `MirrorControl`, so that this code can also run in a simulation.

A mirror cannot stop the source's producers, because it has only a reader's rights there. So a promotion without
`force` waits until the copy is complete and the source has stopped changing. The progress is stored in the mirror's
state, and an interrupted promotion continues when it is started again.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from typing import Protocol

from moldau.client.mirrors.status import MirrorStatus
from moldau.core.base.errors import MoldauError, some_of
from moldau.core.protocol.mirrors import MIRRORING, PROMOTED, SEALED, STATES, STOPPING

POLL_S = 0.2
QUIET_S = 3.0


class PromotionBlocked(MoldauError):
    """The mirror cannot be promoted without losing records."""


class ConflictingTopics(PromotionBlocked):
    """Some local topics differ from the source, and must be copied again before a promotion."""


class MirrorControl(Protocol):
    """The operations on one mirror that a promotion needs."""

    def status(self) -> MirrorStatus: ...

    def alter(self, settings: Mapping[str, str]) -> None:
        """Change the mirror's settings, and return once that is committed."""

    def unique_text(self) -> str:
        """Return a text that no earlier promotion has used."""

    def wait(self, seconds: float, reasons: list[str]) -> None:
        """Pause the promotion for the given reasons. Raise an error to give up."""

    def cap_offsets(self, ends: Mapping[tuple[str, int], int]) -> None:
        """Move the offsets of all groups and share groups back to these ends, where they are higher."""


def promote(control: MirrorControl, *, force: bool, quiet_s: float = QUIET_S) -> MirrorStatus:
    """Make a mirror's topics writable, and return its last status before that.

    Without `force`, first wait until the source has received no record for `quiet_s`. Raise PromotionBlocked if the
    copy cannot become complete.
    """
    status = control.status()
    forced = {"forced": "true"} if force else {}
    if status.state == MIRRORING:
        # Once the copy is complete, stop the mirror and store a hash of the end offsets, in one request. If the final
        # offsets have another hash, more records arrived before the stop. The stored hash makes this check possible
        # even after an interrupted promotion.
        settings = forced or {"complete.digest": _digest(_wait_for_quiet_source(control, quiet_s))}
        control.alter({"state": STOPPING, **settings})
    status = wait_for_status(control, _unsealed)
    if status.state != PROMOTED:
        if not force and status.complete_digest != _digest(status.copied_offsets):
            why = "while the source still received records" if status.complete_digest else "by force"
            raise PromotionBlocked(f"the mirror was stopped {why}, so records may be missing here")
        control.cap_offsets(status.copied_offsets)
        control.alter({"state": PROMOTED, **forced})
    wait_for_status(control, lambda now: _lagging_brokers(now, PROMOTED))
    return status


def _digest(offsets: Mapping[tuple[str, int], int]) -> str:
    """Return a hash of the partitions' end offsets. The offsets themselves may not fit into one setting."""
    return hashlib.sha256(repr(sorted(offsets.items())).encode()).hexdigest()


def _lagging_brokers(status: MirrorStatus, state: str) -> list[str]:
    """Return the reasons to doubt that the mirror has reached `state` on every live broker."""
    if STATES.index(status.state) < STATES.index(state):
        return [f"a broker has not seen yet that the mirror is {state}"]
    return [f"broker {id} gave no report" for id in status.silent_brokers]


def _wait_for_quiet_source(control: MirrorControl, quiet_s: float) -> dict[tuple[str, int], int]:
    """Wait until the copy is complete at the same offsets twice in a row, and return these offsets."""
    offsets = _wait_until_complete(control)
    reason = "checking that nobody writes to the source"
    while True:
        control.wait(quiet_s, [reason])
        earlier = offsets
        offsets = _wait_until_complete(control)
        if offsets == earlier:
            return offsets
        topics = sorted({topic for (topic, _), _ in offsets.items() ^ earlier.items()})
        reason = f"the source still receives records in {some_of(topics)}; stop its producers"


def _wait_until_complete(control: MirrorControl) -> dict[tuple[str, int], int]:
    """Wait until the mirror has copied all current records of the source. Return the end offsets."""
    check = control.unique_text()
    control.alter({"check": check})

    def missing(status: MirrorStatus) -> list[str]:
        if status.conflicts and all(job.check == check for job in status.jobs):
            raise ConflictingTopics(f"the mirror cannot copy {some_of(status.conflicts)}; see `moldau mirror repair`")
        if status.state != MIRRORING:
            raise PromotionBlocked("another command has stopped the mirror; repeat this command")
        return status.missing(check)

    return wait_for_status(control, missing).copied_offsets


def _unsealed(status: MirrorStatus) -> list[str]:
    """Return the reasons why the logs of a stopping mirror are not final yet."""
    return _lagging_brokers(status, STOPPING) or [
        f"{partition.topic}-{partition.partition}: {partition.problem or 'waiting for its replicas'}"
        for partition in status.partitions
        if partition.state != SEALED
    ]


def wait_for_status(control: MirrorControl, obstacles: Callable[[MirrorStatus], list[str]]) -> MirrorStatus:
    """Poll the mirror's status until the function `obstacles` returns no reason to wait. Return that status."""
    while reasons := obstacles(status := control.status()):
        control.wait(POLL_S, reasons)
    return status
