"""The batches of a commit on a topic with conditional append, and the meaning of their rejections. No I/O."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from moldau.client.events.event_batches import encode_events
from moldau.client.events.produce_errors import ProduceError
from moldau.core.base.errors import KafkaError
from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.eventstore.errors import Conflict
from moldau.eventstore.logs.log import EncodedEvent, StreamWrite
from moldau.eventstore.logs.outages import PendingConflict

CHECK_TYPE = "moldau.check"

_CONFLICT = re.compile(r"MOLDAU_VERSION_CONFLICT expected=(\d+) actual=(\d+)( pending=1)?(?: check=(\d+))?")


class CheckedBatch(NamedTuple):
    """An encoded batch with what it writes and checks."""

    partition: int
    writes: Sequence[StreamWrite]
    checks: Mapping[str, int]
    data: bytes

    @property
    def records(self) -> int:
        return sum([len(write.events) for write in self.writes])

    def conflict(self, error: KafkaError) -> Conflict | None:
        """The conflict that a rejection of this batch reports, if it is one."""
        found = _CONFLICT.fullmatch(error.message or "")
        if found is None:
            return None
        if found[4] is None:
            streams = [write.stream for write in self.writes for _ in write.events]
            stream = streams[error.record if isinstance(error, ProduceError) else 0]
        else:
            stream = list(self.checks)[int(found[4])]
        return (PendingConflict if found[3] else Conflict)(stream, int(found[1]), int(found[2]))


class CommitPlan(NamedTuple):
    """`writes` are sent in their order. `checks` are sent after them, when all written streams are held.

    The receipt has its own `nonce` as id, which tells this commit from another run with the same id. It is the first
    record of its batch, so that a repeated commit is rejected for its receipt and not for one of its streams.
    """

    receipt: str
    nonce: str
    writes: Sequence[CheckedBatch]
    checks: Sequence[CheckedBatch]


def checked_batch(
    partition: int, writes: Sequence[StreamWrite], checks: Mapping[str, int], id: str, trace: str = "", nonce: str = ""
) -> CheckedBatch:
    data = encode_events(writes, id, time.time_ns() // 1_000_000, trace, checks, nonce)
    return CheckedBatch(partition, writes, checks, data)


def check_only_batch(partition: int, checks: Mapping[str, int]) -> CheckedBatch:
    """Checks on a record of their own. Only the current leader can replicate it; a deposed one could answer a read."""
    nonce = secrets.token_hex(8)
    carrier = StreamWrite(f"{RECEIPT_PREFIX}{partition}:check:{nonce}", 0, [EncodedEvent(CHECK_TYPE, b"{}")])
    return checked_batch(partition, [carrier], checks, nonce)


def plan_commit(
    writes: Sequence[StreamWrite],
    checks: Mapping[str, int],
    id: str,
    trace: str,
    partition_of: Callable[[str], int] | None,
) -> CommitPlan:
    """The arguments are those of `EventLog.commit`; `partition_of` is None if the topic has one partition.

    Writes go in the order of their partitions, so of two transactions that write the same streams, one gets them all.
    The last write carries the checks of its own partition: the broker makes them at the moment that it holds all.
    """
    *events, receipt = writes
    nonce = secrets.token_hex(8)
    if partition_of is None:
        return CommitPlan(receipt.stream, nonce, [checked_batch(0, [receipt, *events], checks, id, trace, nonce)], ())
    written: dict[int, list[StreamWrite]] = {}
    for write in (receipt, *events):
        written.setdefault(partition_of(write.stream), []).append(write)
    checked: dict[int, dict[str, int]] = {}
    for stream, version in checks.items():
        checked.setdefault(partition_of(stream), {})[stream] = version
    last = max(written)
    batches = [
        checked_batch(partition, own, checked.pop(last, {}) if partition == last else {}, id, trace, nonce)
        for partition, own in sorted(written.items())
    ]
    return CommitPlan(receipt.stream, nonce, batches, [check_only_batch(*each) for each in checked.items()])
