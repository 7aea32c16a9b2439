"""Runs the idempotent producers and the consumer groups of the ordinary load. Each group has one member."""

from __future__ import annotations

import json
import random
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka import Consumer, Producer

from bench.sides import ClientFailed
from tests.support import peer
from tests.support.waiting import wait_until

PRODUCERS = 8
STATISTICS_MS = 500
VALUE = struct.Struct(">d492x")  # 500 bytes, which begin with the time of the `produce` call


class Traffic(NamedTuple):
    """What the clients saw in one run: each consumed record's delay, and the rate of all their requests."""

    delays_s: list[float]
    requests_per_second: float


class LibrdkafkaClients:
    """Runs the clients in this process. Their consumers use no fetch sessions."""

    def __init__(self, settings: Mapping[str, str], topic: str, groups: int) -> None:
        self._settings = settings
        self._topic = topic
        self._random = random.Random(1)
        self._statistics: list[deque[str]] = []  # each client's latest reports
        self._delays_s: list[float] = []
        self._closing = threading.Event()
        self._producers = [Producer(self._new_settings() | {"enable.idempotence": True}) for _ in range(PRODUCERS)]
        self._consumers = [
            threading.Thread(target=self._consume, args=(self._new_settings() | {"group.id": f"{topic}-{number}"},))
            for number in range(groups)
        ]
        for consumer in self._consumers:
            consumer.start()

    def run(self, seconds: float, records_per_second: int) -> Traffic:
        """Produce for `seconds`, and wait until each group has all records."""
        self._delays_s.clear()
        self._poll_reports()
        for reports in self._statistics:
            reports.clear()
        records = int(seconds * records_per_second)
        begun_s = time.monotonic()
        for number in range(records):
            time.sleep(max(0, begun_s + number / records_per_second - time.monotonic()))
            producer = self._producers[number % PRODUCERS]
            producer.produce(self._topic, VALUE.pack(time.monotonic()), self._random.randbytes(8))
            producer.poll(0)
        wait_until(lambda: len(self._delays_s) == records * len(self._consumers) and self._poll_reports() >= 2)
        return Traffic(list(self._delays_s), sum(map(_request_rate, self._statistics)))

    def close(self) -> None:
        self._closing.set()
        for consumer in self._consumers:
            consumer.join()
        for producer in self._producers:
            producer.flush(1)
        self._producers.clear()

    def _poll_reports(self) -> int:
        """Take the producers' queued statistics, and return the lowest number of reports that a client has."""
        for producer in self._producers:
            producer.poll(0)
        return min(map(len, self._statistics))

    def _new_settings(self) -> dict[str, Any]:
        """Return the settings for one more client, whose statistics are collected from now on."""
        reports = deque[str](maxlen=20)
        self._statistics.append(reports)
        return {**self._settings, "statistics.interval.ms": STATISTICS_MS, "stats_cb": reports.append}

    def _consume(self, settings: dict[str, Any]) -> None:
        consumer = Consumer(settings | {"auto.offset.reset": "earliest"})
        consumer.subscribe([self._topic])
        while not self._closing.is_set():
            if (first := consumer.poll(0.2)) is None:
                continue
            # Take all queued records at once, because each call has to compete with the other threads for the GIL.
            for message in first, *consumer.consume(1000, 0):
                if not message.error():
                    self._delays_s.append(time.monotonic() - VALUE.unpack(message.value() or b"")[0])
        consumer.close()


def _request_rate(reports: deque[str]) -> float:
    """Return a client's requests per second between its first and last report."""
    first = json.loads(reports[0])
    last = json.loads(reports[-1])
    return float(last["tx"] - first["tx"]) / (last["ts"] - first["ts"]) * 1e6


class JavaClients:
    """Runs Apache Kafka's clients in one JVM. Their consumers use fetch sessions."""

    def __init__(self, settings: Mapping[str, str], topic: str, groups: int) -> None:
        if lacking := peer.missing():
            raise ClientFailed(f"the Java clients need {lacking}")
        source = Path(__file__).with_name("Clients.java")
        arguments = [source, topic, PRODUCERS, groups, VALUE.size, *map("=".join, settings.items())]
        command = peer.java(*map(str, arguments))
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, seconds: float, records_per_second: int) -> Traffic:
        """Produce for `seconds`, and wait until each group has all records."""
        print(seconds, records_per_second, file=self._process.stdin, flush=True)
        for line in self._process.stdout or ():
            if line.startswith("{"):  # other lines are the clients' log
                return Traffic(**json.loads(line))
        raise ClientFailed(f"the Java clients ended with {self._process.wait()}")

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()
