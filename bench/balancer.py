"""The rows of the balancer: how much its throttled moves delay a producer, and what a plan costs. There is no peer.

Node 1 has all partitions of a large topic, and leads the measured partition, which is on all three nodes. So the same
nodes copy and acknowledge. The balancer is off for the quiet value, and then on with its default throttle.
"""

from __future__ import annotations

import os
import shutil
from dataclasses import dataclass, field

from bench import planner
from bench.cluster import NODES, ClusterSide
from bench.figures import Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage, produce_bulk
from bench.tenant_flood import latencies_ms, p99
from moldau.client.admin.balancer import balancer_status
from moldau.client.admin.configs import alter_broker_configs
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.placement.config import ENABLE, BalancerConfig
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic
from tests.support.wire.topic_admin import make_topic

MEASURED = Topic("measured")
MOVED = "moved"
PARTITIONS = 6
VOLUME = 3  # times what the throttle allows in the measured time; two thirds of it move
CONFIGS = {
    "moldau.balancer.excluded.topics": MEASURED.name,
}


@dataclass(slots=True)
class ProduceDuringMoves:
    """Each round starts a cluster of its own."""

    mode: str
    own_brokers: bool = True
    name: str = field(init=False)
    figures: tuple[Figure, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"balancer-{self.mode}-nodes-{NODES}"
        self.figures = (
            Figure("produce p99, quiet", "ms", self.mode),
            Figure("produce p99 during the balancer's moves", "ms", self.mode),
            Figure("produce p99 during moves, over its quiet value", "times", self.mode),
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round warms up its cluster."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name != "moldau":
            return Measured({}, Usage())
        nodes = ClusterSide(side.name, side.broker.directory / f"round-{round_number}")
        for node in nodes.cluster.nodes.values():
            node.configs |= CONFIGS
        try:
            nodes.start()
            return self._measure(nodes, scale)
        finally:
            nodes.close()
            shutil.rmtree(side.broker.directory, ignore_errors=True)

    def _measure(self, side: ClusterSide, scale: Scale) -> Measured:
        seconds = 5 * scale.seconds
        bootstrap = side.cluster.bootstrap
        side.make_topic(MEASURED.name, 1, self.mode)
        make_topic(bootstrap, MOVED, PARTITIONS, side.broker.topic_configs(self.mode), [[1]] * PARTITIONS)
        volume = int(VOLUME * seconds * BalancerConfig().throttle_bytes_per_second)
        produce_bulk(side, MOVED, 1024, volume, partitions=PARTITIONS)
        os.sync()
        with (
            Wire(side.broker.host, side.broker.port) as wire,
            BrokerPool(Connection.build(bootstrap, bootstrap)) as brokers,
        ):
            latencies_ms(wire, MEASURED, scale.warm_up_seconds)
            quiet = p99(latencies_ms(wire, MEASURED, seconds))
            alter_broker_configs(brokers, None, {ENABLE: "true"})
            wait_until(lambda: _is_moving(brokers), "the moves have started")
            with side.usage() as used:
                moving = p99(latencies_ms(wire, MEASURED, seconds))
            if not _is_moving(brokers):
                raise ClientFailed("the moves ended before the measurement")
        return Measured(dict(zip(self.figures, (quiet, moving, moving / quiet), strict=True)), used)


@dataclass(slots=True)
class Planning:
    """The worst of the cases in `planner.py`."""

    name: str = "planner"
    own_brokers: bool = True
    figures: tuple[Figure, ...] = (
        Figure("planning 200,000 replicas on 100 brokers: CPU time", "s", "-"),
        Figure("planning 200,000 replicas on 100 brokers: memory", "MB", "-"),
    )

    def warm_up(self, side: Side, scale: Scale) -> None:
        """The planner's process is new for each plan."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name != "moldau":
            return Measured({}, Usage())
        costs = [planner.measure(name) for name in planner.CASES]
        seconds = max(cost.seconds for cost in costs)
        megabytes = max(cost.megabytes for cost in costs)
        return Measured(dict(zip(self.figures, (seconds, megabytes), strict=True)), Usage(seconds, seconds))


def _is_moving(brokers: BrokerPool) -> bool:
    status = balancer_status(brokers)
    return status is not None and any(move.topic == MOVED for move in status.running)


def balancer_rows() -> list[Row]:
    return [ProduceDuringMoves("page-cache"), ProduceDuringMoves("synced"), Planning()]
