"""Sends a steady trickle of payments through a program, and measures how long each waits for its result."""

from __future__ import annotations

import time
from collections.abc import Callable

import msgspec
from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition

from bench.sides import ClientFailed

PARTITIONS = 12
_ACCOUNTS = 60  # enough to reach every partition of the state
_INTERVAL_S = 0.1
_PATIENCE_S = 180.0


class _Total(msgspec.Struct):
    account: str
    total: int


class Probes:
    """Adds 1 to each of some new accounts at every interval. An account's total thus names the last payment in it."""

    def __init__(self, bootstrap: str, source: str, results: str) -> None:
        self._source = source
        self._producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 0, "enable.idempotence": True})
        self._consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "probes", "fetch.wait.max.ms": 20})
        self._consumer.assign([TopicPartition(results, 0, OFFSET_END)])
        self._totals = {f"probe-{time.time_ns()}-{number}": 0 for number in range(_ACCOUNTS)}
        self._sent_s: list[float] = []
        self._longest_s = 0.0

    def longest_wait(self, is_over: Callable[[], bool], then_s: float) -> float:
        """Probe until `then_s` after `is_over` is true, and return the longest wait of these payments."""
        self._longest_s = 0.0
        self._probe_until(is_over)
        end_s = time.monotonic() + then_s
        self._probe_until(lambda: time.monotonic() > end_s)
        sent = len(self._sent_s)
        self._probe_until(lambda: min(self._totals.values()) >= sent)
        return self._longest_s

    def close(self) -> None:
        self._producer.flush(_PATIENCE_S)
        self._consumer.close()

    def _probe_until(self, is_done: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + _PATIENCE_S
        while not is_done():
            if time.monotonic() > deadline_s:
                raise ClientFailed("the program has stopped giving results")
            self._send()
            while time.monotonic() < self._sent_s[-1] + _INTERVAL_S:
                for message in self._consumer.consume(1000, 0.01):
                    self._receive(msgspec.json.decode(message.value(), type=_Total))

    def _send(self) -> None:
        self._sent_s.append(time.monotonic())
        for number, account in enumerate(self._totals):
            value = msgspec.json.encode({"account": account, "amount": 1})
            self._producer.produce(self._source, value, partition=number % PARTITIONS)
        self._producer.poll(0)

    def _receive(self, result: _Total) -> None:
        if (before := self._totals.get(result.account)) is None:
            return
        if not before < result.total <= len(self._sent_s):
            raise ClientFailed(f"{result} follows the total {before}, after {len(self._sent_s)} payments")
        self._longest_s = max(self._longest_s, time.monotonic() - self._sent_s[before])
        self._totals[result.account] = result.total
