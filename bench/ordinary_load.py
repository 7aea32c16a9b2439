"""Rows with an ordinary day's load: few records on many partitions, from librdkafka clients with default settings."""

from __future__ import annotations

import json
import random
import struct
import threading
import time
from collections.abc import Mapping
from functools import partial
from statistics import quantiles
from typing import Any

from confluent_kafka import Consumer, Producer

from bench.figures import Figure
from bench.rows import Measured, Row, Scale
from bench.sides import Side
from tests.support.waiting import wait_until

PARTITIONS = 48
PRODUCERS = 8
RECORDS_PER_SECOND = 300  # from all producers together
STATISTICS_MS = 500
VALUE = struct.Struct(">d492x")  # 500 bytes, which begin with the time of the `produce` call


class Clients:
    """The idempotent producers and the consumer groups of one broker. Each group has one member."""

    def __init__(self, settings: Mapping[str, Any], topic: str, groups: int) -> None:
        self._settings = settings
        self._topic = topic
        self._random = random.Random(1)
        self._statistics: dict[str, str] = {}  # librdkafka's latest report, by client id
        self._delays_s: list[float] = []
        self._closing = threading.Event()
        self._producers = [
            Producer(self._settings_of(f"producer-{number}") | {"enable.idempotence": True})
            for number in range(PRODUCERS)
        ]
        self._consumers = [threading.Thread(target=self._consume, args=(f"{topic}-{n}",)) for n in range(groups)]
        for consumer in self._consumers:
            consumer.start()

    def run(self, seconds: float) -> list[float]:
        """Produce for `seconds`, wait until each group has all records, and return their delays in seconds."""
        self._delays_s.clear()
        records = int(seconds * RECORDS_PER_SECOND)
        begun_s = time.monotonic()
        for number in range(records):
            time.sleep(max(0, begun_s + number / RECORDS_PER_SECOND - time.monotonic()))
            producer = self._producers[number % PRODUCERS]
            producer.produce(self._topic, VALUE.pack(time.monotonic()), self._random.randbytes(8))
            producer.poll(0)
        wait_until(lambda: len(self._delays_s) == records * len(self._consumers))
        return list(self._delays_s)

    def count_requests(self) -> int:
        """Wait for a new report from each client, and return the number of requests that they have sent."""
        self._poll_reports()
        self._statistics.clear()
        wait_until(lambda: self._poll_reports() == PRODUCERS + len(self._consumers))
        return sum(json.loads(report)["tx"] for report in self._statistics.values())

    def close(self) -> None:
        self._closing.set()
        for consumer in self._consumers:
            consumer.join()
        for producer in self._producers:
            producer.flush(1)
        self._producers.clear()

    def _poll_reports(self) -> int:
        """Take the producers' queued statistics, and return how many clients have reported."""
        for producer in self._producers:
            producer.poll(0)
        return len(self._statistics)

    def _settings_of(self, client_id: str) -> dict[str, Any]:
        return {
            **self._settings,
            "client.id": client_id,
            "statistics.interval.ms": STATISTICS_MS,
            "stats_cb": partial(self._statistics.__setitem__, client_id),
        }

    def _consume(self, group: str) -> None:
        consumer = Consumer(self._settings_of(group) | {"group.id": group, "auto.offset.reset": "earliest"})
        consumer.subscribe([self._topic])
        while not self._closing.is_set():
            message = consumer.poll(0.2)
            if message is not None and not message.error():
                self._delays_s.append(time.monotonic() - VALUE.unpack(message.value() or b"")[0])
        consumer.close()


class OrdinaryLoad:
    """Measures what the load costs a broker. Requests are counted too, because a quicker broker gets more fetches."""

    own_brokers = False

    def __init__(self, groups: int, mode: str) -> None:
        self.name = f"ordinary-load-{groups}-groups-{mode}"
        self._groups = groups
        self._mode = mode
        what = f"{RECORDS_PER_SECOND} records/s on {PARTITIONS} partitions, {groups} groups"
        self.figures = (
            Figure(f"{what}: broker CPU", "cores", mode),
            Figure(f"{what}: p99 from produce to consume", "ms", mode),
            Figure(f"{what}: requests", "requests/s", mode),
        )
        self._clients: dict[str, Clients] = {}

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.make_topic(self.name, PARTITIONS, self._mode)
        self._clients[side.name] = Clients({"bootstrap.servers": side.broker.bootstrap}, self.name, self._groups)
        self._clients[side.name].run(scale.warm_up_seconds)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        clients = self._clients[side.name]
        seconds = 2 * scale.seconds  # a p99 needs enough records, and CPU time has a resolution of 10 ms
        requests_before = clients.count_requests()
        with side.usage() as used:
            delays_s = clients.run(seconds)
        requests = clients.count_requests() - requests_before
        values = used.cpu_seconds / seconds, quantiles(delays_s, n=100)[-1] * 1000, requests / seconds
        return Measured(dict(zip(self.figures, values, strict=True)), used)

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()


def ordinary_rows() -> list[Row]:
    return [OrdinaryLoad(2, "page-cache"), OrdinaryLoad(2, "synced"), OrdinaryLoad(20, "page-cache")]
