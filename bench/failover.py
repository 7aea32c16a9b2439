"""Rows of failures: how long a partition of three replicas acknowledges nothing when one of its nodes fails.

The node that fails never has the active controller, so that one thing is measured and not sometimes two.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum
from itertools import cycle

from bench.cluster import NODES, ClusterSide
from bench.figures import Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.support.brokers.cluster import Nodes
from tests.support.brokers.process import BrokerProcess
from tests.support.wire.batches import build
from tests.support.wire.connection import Closed, Wire

PRODUCE_VERSION = 9
PATIENCE_S = 60.0  # the longest wait for a leader or a response
RETRY_S = 0.005
SETTLE_S = 1.0  # how long records are appended before and after a failure
HEARTBEAT_S = 2.0  # broker.heartbeat.interval.ms


class Fault(Enum):
    """What happens to the node, in the words of the figure."""

    KILLED = "killed (kill -9)"
    RESTARTED = "killed and started again"
    STOPPED = "stopped (SIGTERM)"
    FROZEN = "frozen (SIGSTOP)"


class Appender:
    """Appends records to a partition one at a time, on whichever node accepts them."""

    def __init__(self, nodes: Sequence[BrokerProcess], topic: str) -> None:
        data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(0, build([b"x" * 100]))])
        self._request = ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[data])
        self._wire: Wire | None = None
        self.connect_to(nodes)

    def connect_to(self, nodes: Sequence[BrokerProcess]) -> None:
        """Continue as a new client that knows only these nodes."""
        self.close()
        self._nodes = cycle(nodes)
        self._node = next(self._nodes)

    def append(self) -> None:
        """Return once the record is acknowledged. Raises ClientFailed if no node accepts it."""
        deadline = time.monotonic() + PATIENCE_S
        while not self._acknowledged():
            if time.monotonic() > deadline:
                raise ClientFailed(f"no node acknowledged a record within {PATIENCE_S:.0f} s")
            self.close()
            self._node = next(self._nodes)
            time.sleep(RETRY_S)

    def _acknowledged(self) -> bool:
        with suppress(OSError, Closed):
            self._wire = self._wire or Wire(self._node.host, self._node.port, timeout_s=PATIENCE_S)
            answer = self._wire.call(self._request, ProduceResponse, PRODUCE_VERSION)
            return answer.responses[0].partition_responses[0].error_code == ErrorCode.NONE
        return False

    def close(self) -> None:
        if self._wire is not None:
            self._wire.close()
            self._wire = None


class Failover:
    """The longest time without an acknowledgement while the "leader" or a "follower" of a partition fails."""

    own_brokers = False

    def __init__(self, role: str, fault: Fault, *, kafka_controlled: bool = False) -> None:
        self._role = role
        self._fault = fault
        self.name = f"{role}-{fault.name.lower()}-nodes-{NODES}" + "-kafka-controller" * kafka_controlled
        what = f"{role} {fault.value}, {NODES} nodes" + " under a controller of Apache Kafka" * kafka_controlled
        self.gap = Figure(f"{what}: time without acknowledgements", "s", "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.gap,)

    def warm_up(self, side: Side, scale: Scale) -> None:
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        assert isinstance(side, ClusterSide)
        nodes = side.cluster.nodes
        topic = f"{self.name}-{round_number + 1}"
        controller = side.cluster.active_controller()
        side.make_topic(topic, 1, "page-cache", first=controller % NODES + 1)
        leader = side.broker
        followers = {id: node for id, node in nodes.items() if node is not leader}
        failing = leader if self._role == "leader" else followers[min(followers.keys() - {controller})]
        others = Nodes[BrokerProcess]({id: node for id, node in nodes.items() if node is not failing})
        appender = Appender([leader, *followers.values()], topic)
        # Time-outs count from the last heartbeat, so the rounds fail at different moments between two of them.
        until = time.monotonic() + SETTLE_S + HEARTBEAT_S * max(round_number, 0) / scale.rounds
        while time.monotonic() < until:
            appender.append()
        try:
            with side.usage() as used:
                gap = self._longest_gap(failing, others, appender)
        finally:
            appender.close()
            self._bring_back(failing)
        others.wait_in_sync(topic)  # a node that was frozen does not know yet that it fell behind
        side.delete_topic(topic)
        return Measured({self.gap: gap}, used)

    def _longest_gap(self, failing: BrokerProcess, others: Nodes[BrokerProcess], appender: Appender) -> float:
        longest = 0.0
        last = time.monotonic()
        self._fail(failing)
        if self._fault is not Fault.STOPPED:  # a stopped node serves until it has handed over leadership
            appender.connect_to(list(others.nodes.values()))
        until = last + SETTLE_S
        while last < until:
            appender.append()
            now = time.monotonic()
            longest = max(longest, now - last)
            last = now
            if self._fault is Fault.STOPPED and failing.running:
                until = now + SETTLE_S
        return longest

    def _fail(self, node: BrokerProcess) -> None:
        signals = {Fault.STOPPED: signal.SIGTERM, Fault.FROZEN: signal.SIGSTOP}
        os.kill(node.pid, signals.get(self._fault, signal.SIGKILL))
        if self._fault is Fault.RESTARTED:
            node.wait()
            node.launch()

    def _bring_back(self, node: BrokerProcess) -> None:
        if self._fault is Fault.FROZEN:
            os.kill(node.pid, signal.SIGCONT)
        elif self._fault is Fault.RESTARTED:
            node.wait_ready()
        else:
            node.wait()
            node.start()


def failover_rows() -> list[Row]:
    """With controllers of the same kind as the brokers."""
    return [
        Failover("leader", Fault.KILLED),
        Failover("leader", Fault.STOPPED),
        Failover("leader", Fault.FROZEN),
        Failover("follower", Fault.FROZEN),
    ]


def kafka_controlled_rows() -> list[Row]:
    """Return the rows with Apache Kafka's controller. After a kill, both sides wait for the same session timeout."""
    return [
        Failover("leader", Fault.KILLED, kafka_controlled=True),
        Failover("leader", Fault.RESTARTED, kafka_controlled=True),
    ]
