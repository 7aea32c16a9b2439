"""Builds the batches of a commit for brokers with conditional append, and interprets their rejections.

This module does no I/O.
"""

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
    """An encoded batch, together with its writes and the stream versions that it checks."""

    partition: int
    writes: Sequence[StreamWrite]
    checks: Mapping[str, int]
    data: bytes

    @property
    def records(self) -> int:
        return sum([len(write.events) for write in self.writes])

    def conflict(self, error: KafkaError) -> Conflict | None:
        """Convert the broker's rejection of this batch to a Conflict. Return None for any other error."""
        match = _CONFLICT.fullmatch(error.message or "")
        if match is None:
            return None
        if match[4] is None:
            streams = [write.stream for write in self.writes for _ in write.events]
            stream = streams[error.record if isinstance(error, ProduceError) else 0]
        else:
            stream = list(self.checks)[int(match[4])]
        return (PendingConflict if match[3] else Conflict)(stream, int(match[1]), int(match[2]))


class CommitPlan(NamedTuple):
    """The batches of one commit, in the order of sending.

    `checks` are sent after `writes`, when all written streams are locked.

    The receipt is the record that proves the commit. Its id is `nonce`, which distinguishes this attempt from others
    with the same transaction id. The receipt comes first in its batch. If a commit is repeated, the broker therefore
    reports a conflict for the receipt, and not for one of the written streams.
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
    """Return a batch that checks stream versions and writes only a placeholder record.

    A read would not be enough: a deposed leader can still answer reads, but it cannot replicate a record.
    """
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
    """Group a commit's writes and version checks into batches by partition.

    The last item of `writes` is the receipt, the record that proves the commit. `partition_of` is None if the topic has
    one partition.

    Batches are sorted by partition, so that all transactions lock streams in the same order and cannot all block each
    other.

    The version checks must wait until all written streams are locked. So only the last batch can carry the checks for
    its own partition. The other checks get separate batches.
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
        checked_batch(partition, group, checked.pop(last, {}) if partition == last else {}, id, trace, nonce)
        for partition, group in sorted(written.items())
    ]
    return CommitPlan(receipt.stream, nonce, batches, [check_only_batch(*item) for item in checked.items()])
