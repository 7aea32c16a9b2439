"""Ten share consumers on one partition. The rows follow the conventions of `rows.py`.

The durability mode applies to `__share_group_state`, which every acknowledgement waits for. A fetch asks for about as
many bytes as its records have: Apache Kafka reads every batch within the limit, and is ten times slower with 1 MB.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import Side, run_program
from bench.transactional import set_topic_mode
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import call, reset_offset
from tests.support.wire.simple_requests import new_name, produce, wait_for_topic

CONSUMERS = 10
RECORD_BYTES = 100
RECORD_OVERHEAD_BYTES = 70  # at most, with a batch's header
BATCH_RECORDS_MAX = 100  # as produced
FETCHES_PER_SECOND = 2500  # sizes a round


@dataclass(slots=True)
class ShareConsume:
    """Each round is a new group, which fetches `at_once` records at a time and accepts them with its next fetch."""

    at_once: int
    mode: str
    own_brokers: bool = False
    name: str = field(init=False)
    figures: tuple[Figure, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"share-{self.at_once}-{self.mode}"
        what = f"{CONSUMERS} share consumers, {self.at_once} records per fetch"
        self.figures = (
            Figure(f"{what}: rate", "records/s", self.mode, Better.HIGHER),
            Figure(f"{what}: broker CPU per fetch", "us", self.mode),
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.make_topic(self.name, 1, "page-cache")
        size = min(self.at_once, BATCH_RECORDS_MAX)
        batch = batches.build([bytes(RECORD_BYTES)] * size)
        with Wire(side.broker.host, side.broker.port) as wire:
            topic = wait_for_topic(wire, self.name)
            for _ in range(self._records(scale) // size):
                assert produce(wire, topic, batch).error_code == 0
        self.measure(side, scale, -1)  # creates the state topic
        set_topic_mode(side, SHARE_STATE, self.mode)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        group = new_name()
        address = {"host": side.broker.host, "port": side.broker.port}
        with Wire(side.broker.host, side.broker.port) as wire:
            topic = wait_for_topic(wire, self.name)
            call(wire, FindCoordinatorRequest(coordinator_keys=[group]))
            wait_until(lambda: reset_offset(wire, group, topic, 0) == 0, "the group has its start offset")
        options = {"topic-id": topic.id.hex(), "at-once": self.at_once, "records": self._records(scale)}
        options["max-bytes"] = self.at_once * (RECORD_BYTES + RECORD_OVERHEAD_BYTES)
        with side.usage() as used:
            result = run_program(
                "share_load", group=group, connections=CONSUMERS, seconds=scale.seconds, **address, **options
            )
        values = result["rate"], used.cpu_seconds / result["requests"] * 1e6
        return Measured(dict(zip(self.figures, values, strict=True)), used)

    def _records(self, scale: Scale) -> int:
        fetches = int(scale.seconds * FETCHES_PER_SECOND)
        return 3 * fetches if self.at_once == 1 else self.at_once * fetches


def share_rows() -> list[Row]:
    return [ShareConsume(at_once, mode) for mode in ("page-cache", "synced") for at_once in (500, 1)]
