"""Batches that librdkafka stores twice because a node answered OUT_OF_ORDER_SEQUENCE_NUMBER.

When a partition changes its leader, librdkafka may send a batch to the new one before the batch ahead of it, which the
old one refused. The new leader finds it out of order. On that error the client begins a new producer epoch for all
partitions, and sends everything that is not acknowledged again in that epoch. What was stored by then is stored twice,
and no broker can see it: in a new epoch sequences begin at 0. It happens with three nodes of Apache Kafka too.

Lives here: what a producer's log says of it, and whether it explains two copies of a record.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import NamedTuple

_ENDED = re.compile(r"\[thrd:[^]]*/(\d+)\].* skipped sequence numbers \(PID\{Id:(\d+),Epoch:(\d+)\}")


class EndedEpoch(NamedTuple):
    """A node's answer ended an epoch of a producer."""

    node: int
    producer_id: int
    epoch: int


class EpochLog:
    """The `logger` of a confluent-kafka producer with `debug=eos` and `log_level=7`."""

    def __init__(self) -> None:
        self.ended: list[EndedEpoch] = []

    def log(self, _level: int, _format: str, *said: str) -> None:
        found = _ENDED.search(said[-1])
        if found is not None:
            self.ended.append(EndedEpoch(*map(int, found.groups())))


class Copy(NamedTuple):
    """Who wrote a record that stands more than once."""

    producer_id: int
    epoch: int


def explains(ended: Collection[EndedEpoch], nodes: Collection[int], copies: Sequence[Copy]) -> bool:
    """Whether all copies behind the first are there because answers of `nodes`, and of nobody else, ended epochs."""
    first, last = copies[0], copies[-1]
    epochs = [each.epoch for each in copies]
    if {each.producer_id for each in copies} != {first.producer_id} or epochs != sorted(set(epochs)):
        return False
    for epoch in range(first.epoch, last.epoch):
        causes = {each.node for each in ended if (each.producer_id, each.epoch) == (first.producer_id, epoch)}
        if not causes or not causes <= set(nodes):
            return False
    return True
