"""The row of two brokers on this machine (`moldau serve --brokers 2`), beside one broker: what a request costs.

Half of the connections write to a partition of the first broker, half to one of the second. The one broker leads both.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from confluent_kafka.admin import AdminClient

from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import BENCH_CONFIGS, Side, run_program
from tests.support.brokers.cluster import SideBySide
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.topic_admin import make_topic

TOPICS = ("first", "second")
CONNECTIONS = 100


class TwoBrokers:
    """Small produce requests to two brokers on one machine, or to a single broker."""

    name = f"small-{CONNECTIONS}-page-cache-brokers-2"
    own_brokers = True

    def __init__(self) -> None:
        what = f"small produce, {CONNECTIONS} connections, two brokers side by side"
        peer = "one Moldau broker"
        self.rate = Figure(f"{what}: rate", "requests/s", "page-cache", Better.HIGHER, against=peer)
        self.cpu = Figure(f"{what}: broker CPU per request", "us", "page-cache", against=peer)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Nothing: each round has a broker of its own, which is warmed up there."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        directory = side.broker.directory.parent / f"{side.name}-{round_number}"
        two = side.name == "moldau"
        broker = SideBySide(directory, BENCH_CONFIGS, brokers=2) if two else MoldauBroker(directory, BENCH_CONFIGS)
        side.broker = broker
        with broker:
            for number, topic in enumerate(TOPICS, 1):
                make_topic(broker.bootstrap, topic, 1, broker.topic_configs("page-cache"), [[number if two else 1]])
            self._load(broker, scale.warm_up_seconds)
            with side.usage() as used:
                answers = self._load(broker, scale.seconds)
        requests = sum(answer["requests"] for answer in answers)
        rate = sum(answer["rate"] for answer in answers)
        return Measured({self.rate: rate, self.cpu: used.cpu_seconds / requests * 1e6}, used)

    def _load(self, broker: MoldauBroker, seconds: float) -> list[dict[str, float]]:
        """Both halves of the connections at once, each with the leader of its topic."""
        known = AdminClient({"bootstrap.servers": broker.bootstrap}).list_topics(timeout=30)

        def run(topic: str) -> dict[str, float]:
            leader = known.brokers[known.topics[topic].partitions[0].leader]
            return run_program(
                "produce_load",
                host=leader.host,
                port=leader.port,
                topic=topic,
                partitions=1,
                each=1,
                topics=1,
                connections=CONNECTIONS // 2,
                seconds=seconds,
                warmup=0,
            )

        with ThreadPoolExecutor(len(TOPICS)) as pool:
            return list(pool.map(run, TOPICS))


def side_by_side_rows() -> list[Row]:
    return [TwoBrokers()]
