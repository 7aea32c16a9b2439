"""Measures what the ordinary load costs a broker or a cluster."""

from __future__ import annotations

from dataclasses import dataclass, field
from statistics import quantiles

from bench.figures import Figure
from bench.ordinary.clients import JavaClients, LibrdkafkaClients
from bench.rows import Measured, Row, Scale
from bench.sides import Side

PARTITIONS = 48
# A JVM compiles a method fully only after thousands of calls. At the measured rate, its compilers would look idle long
# before they have finished.
WARM_UP_RECORDS_PER_SECOND = 1000

Clients = LibrdkafkaClients | JavaClients


@dataclass(slots=True)
class OrdinaryLoad:
    """One variant of the load. The clients' requests are counted too, because a quicker broker gets more fetches."""

    variant: str
    mode: str = "page-cache"
    groups: int = 2
    records_per_second: int = 300  # from all producers together
    library: type[Clients] = LibrdkafkaClients
    jvm_warm_up_seconds: float = 0.0  # at the high rate; for a load whose requests no earlier row has sent
    own_brokers: bool = False
    name: str = field(init=False)
    _clients: dict[str, Clients] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.name = f"ordinary-load-{self.variant.lower().replace(' ', '-')}"

    @property
    def figures(self) -> tuple[Figure, ...]:
        what = f"{self.records_per_second} records/s on {PARTITIONS} partitions, {self.variant}"
        return (
            Figure(f"{what}: broker CPU", "cores", self.mode),
            Figure(f"{what}: p99 from produce to consume", "ms", self.mode),
            Figure(f"{what}: requests", "requests/s", self.mode),
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.make_topic(self.name, PARTITIONS, self.mode)
        clients = self._clients[side.name] = self.library(side.client_settings(), self.name, self.groups)
        if self.jvm_warm_up_seconds and scale.warm_jvm and side.jvm_pids():
            clients.run(self.jvm_warm_up_seconds, WARM_UP_RECORDS_PER_SECOND)
        else:
            clients.run(scale.warm_up_seconds, self.records_per_second)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with side.usage() as used:
            traffic = self._clients[side.name].run(scale.seconds, self.records_per_second)
        p99_ms = quantiles(traffic.delays_s, n=100)[-1] * 1000
        values = used.cpu_seconds / scale.seconds, p99_ms, traffic.requests_per_second
        return Measured(dict(zip(self.figures, values, strict=True)), used)

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()


def ordinary_rows() -> list[Row]:
    """Return the rows for the shared brokers."""
    return [
        OrdinaryLoad("Java", library=JavaClients, jvm_warm_up_seconds=15),
        OrdinaryLoad("2 groups", jvm_warm_up_seconds=15),
        OrdinaryLoad("20 groups", groups=20),
        OrdinaryLoad("synced", mode="synced"),
    ]


def secured_ordinary_row() -> Row:
    return OrdinaryLoad("secured", jvm_warm_up_seconds=40)


def replicated_ordinary_row() -> Row:
    """Return the row for three nodes. Its rate is lower, so that they and the clients do not saturate two cores."""
    return OrdinaryLoad("3 replicas", records_per_second=100, jvm_warm_up_seconds=150)
