"""Rows that produce in transactions and read with read_committed. They follow the conventions of `rows.py`.

The durability mode also applies to the coordinator's log: a transaction is only as durable as its record there.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import confluent_kafka
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale, of_volume, read_at_once
from bench.sides import PARTITIONS, Side, run_program

STATE_TOPIC = "__transaction_state"
RECORDS = 100  # in each transaction
WIDE_PARTITIONS = 48
NARROW = "Moldau with one partition"


def set_mode(side: Side, mode: str) -> None:
    """Set the durability of the transaction log to `mode`, creating the topic if necessary."""
    bootstrap: dict[str, str | int | float | bool] = {"bootstrap.servers": side.broker.bootstrap}
    confluent_kafka.Producer({**bootstrap, "transactional.id": "first"}).init_transactions(30)
    set_topic_mode(side, STATE_TOPIC, mode)


def set_topic_mode(side: Side, topic: str, mode: str) -> None:
    wanted = side.broker.topic_configs(mode)
    gone = side.broker.topic_configs("synced").keys() - wanted.keys()
    entries = [
        *(ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in wanted.items()),
        *(ConfigEntry(key, None, incremental_operation=AlterConfigOpType.DELETE) for key in gone),
    ]
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=entries)
    admin = AdminClient({"bootstrap.servers": side.broker.bootstrap})
    for done in admin.incremental_alter_configs([resource]).values():
        done.result(30)


@dataclass(slots=True)
class Transactions:
    """Producers with an id each: a batch of 100 records of 100 bytes, its commit, and again."""

    producers: int
    mode: str
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    p50: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"transactions-{self.producers}-{self.mode}"
        what = f"transactions of {RECORDS} records, {self.producers} producer{'s' if self.producers > 1 else ''}"
        self.rate = Figure(f"{what}: rate", "transactions/s", self.mode, Better.HIGHER)
        self.p50 = Figure(f"{what}: p50", "us", self.mode)
        self.cpu = Figure(f"{what}: broker CPU for each", "us", self.mode)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.p50, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        set_mode(side, self.mode)
        side.make_topic(self.name, PARTITIONS, self.mode)
        self._run(side, scale.warm_up_seconds)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with side.usage() as used:
            answer = self._run(side, scale.seconds)
        cpu_us = used.cpu_seconds / answer["transactions"] * 1e6
        return Measured({self.rate: answer["rate"], self.p50: answer["p50_us"], self.cpu: cpu_us}, used)

    def _run(self, side: Side, seconds: float) -> dict[str, float]:
        return run_program(
            "transactions",
            host=side.broker.host,
            port=side.broker.port,
            topic=self.name,
            partitions=PARTITIONS,
            connections=self.producers,
            records=RECORDS,
            seconds=seconds,
        )


class WideTransactions:
    """Compares synced transactions that write the same records to 48 partitions and to a single one."""

    name = f"transactions-{WIDE_PARTITIONS}-partitions"
    own_brokers = True
    figures = (
        Figure(f"a transaction on {WIDE_PARTITIONS} partitions: p50", "us", "synced", against=NARROW),
        Figure(f"a transaction on {WIDE_PARTITIONS} partitions: broker CPU for each", "us", "synced", against=NARROW),
    )

    def __init__(self) -> None:
        self._moldau: Side | None = None  # it serves both sides

    def warm_up(self, side: Side, scale: Scale) -> None:
        if self._moldau is None:
            self._moldau = Side("moldau", side.broker.directory)
            self._moldau.broker.start()
            set_mode(self._moldau, "synced")
            self._moldau.make_topic(self.name, WIDE_PARTITIONS, "synced")
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        assert self._moldau is not None
        with self._moldau.usage() as used:
            answer = self._run(self._moldau, WIDE_PARTITIONS if side.name == "moldau" else 1, scale.seconds / 2)
        values = answer["p50_us"], used.cpu_seconds / answer["transactions"] * 1e6
        return Measured(dict(zip(self.figures, values, strict=True)), used)

    def close(self) -> None:
        if self._moldau is not None:
            self._moldau.close()
            self._moldau = None

    def _run(self, side: Side, width: int, seconds: float) -> dict[str, float]:
        return run_program(
            "transactions",
            host=side.broker.host,
            port=side.broker.port,
            topic=self.name,
            partitions=WIDE_PARTITIONS,
            width=width,
            connections=1,
            records=2 * WIDE_PARTITIONS // width,
            seconds=seconds,
        )


@dataclass(slots=True)
class StableConsume:
    """Consumers with read_committed read at once what transactions left in one partition; it is in the page cache."""

    consumers: int
    size: int = 1024
    own_brokers: bool = False
    name: str = field(init=False)
    rate: Figure = field(init=False)
    cpu: Figure = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"read-committed-{self.consumers}"
        what = f"read_committed, {self.consumers} consumers"
        self.rate, self.cpu = of_volume(what, "page-cache")

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        set_mode(side, "page-cache")
        side.make_topic(self.name, 1, "page-cache")
        run_program(
            "transactions",
            host=side.broker.host,
            port=side.broker.port,
            topic=self.name,
            records=RECORDS,
            size=self.size,
            transactions=self._transactions(scale),
        )
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        upto = self._transactions(scale) * (RECORDS + 1)  # each has its marker
        return read_at_once(side, self, upto, isolation=1)

    def _transactions(self, scale: Scale) -> int:
        return scale.bulk_bytes // (self.size * RECORDS * self.consumers // 2)


def transactional_rows() -> list[Row]:
    """This module's rows, in the order they run."""
    return [
        Transactions(1, "page-cache"),
        Transactions(10, "page-cache"),
        Transactions(1, "synced"),
        Transactions(10, "synced"),
        WideTransactions(),
        StableConsume(10),
    ]
