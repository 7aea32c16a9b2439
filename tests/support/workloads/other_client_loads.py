"""Idempotent producers of other client libraries that go on while their broker is killed, as those of
workloads/producer_load.py do.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Any

from aiokafka import AIOKafkaProducer
from kafka import KafkaProducer

from tests.support.workloads.log_history import Send
from tests.support.workloads.producer_load import PATIENCE_S, Reachable, Worker


class OtherProducer(Worker):
    """What both have in common: numbered values, and the offsets of those that were acknowledged."""

    def __init__(self, broker: Reachable, topic: str, partitions: int, name: str, pause_s: float = 0.002) -> None:
        super().__init__(name)
        self._broker = broker
        self._topic = topic
        self._partitions = partitions
        self._pause_s = pause_s
        self._sent: list[tuple[int, bytes]] = []
        self._offsets: dict[int, int] = {}
        self.refused: list[object] = []

    def next_value(self) -> tuple[int, int, bytes]:
        """(number, partition, value) of the next record."""
        number = len(self._sent)
        partition = number % self._partitions
        value = b"%s %d" % (self.name.encode(), number)
        self._sent.append((partition, value))
        return number, partition, value

    @property
    def acknowledged(self) -> int:
        return len(self._offsets)

    def sends(self) -> list[Send]:
        return [
            Send(self.name, partition, value, self._offsets.get(number), True)
            for number, (partition, value) in enumerate(self._sent)
        ]


class AiokafkaProducer(OtherProducer):
    def work(self) -> None:
        logging.getLogger("aiokafka").setLevel(logging.CRITICAL)
        asyncio.run(self._work())

    async def _work(self) -> None:
        producer = AIOKafkaProducer(
            bootstrap_servers=self._broker.bootstrap,
            enable_idempotence=True,
            request_timeout_ms=int(PATIENCE_S * 1000),
            retry_backoff_ms=50,
        )
        await producer.start()
        try:
            while not self._stopping.is_set():
                number, partition, value = self.next_value()
                sent = await producer.send(self._topic, value, partition=partition)
                sent.add_done_callback(lambda done, number=number: self._note(number, done))
                await asyncio.sleep(self._pause_s)
            await asyncio.wait_for(producer.flush(), PATIENCE_S)
        finally:
            await producer.stop()

    def _note(self, number: int, done: asyncio.Future[Any]) -> None:
        error = done.exception()
        if error is None:
            self._offsets[number] = done.result().offset
        else:
            self.refused.append(error)


class KafkaPythonProducer(OtherProducer):
    def work(self) -> None:
        logging.getLogger("kafka").setLevel(logging.CRITICAL)
        producer = KafkaProducer(
            bootstrap_servers=self._broker.bootstrap,
            enable_idempotence=True,
            delivery_timeout_ms=int(PATIENCE_S * 1000),
            reconnect_backoff_max_ms=200,
            retry_backoff_ms=50,
            linger_ms=2,
        )
        while not self._stopping.is_set():
            number, partition, value = self.next_value()
            sent = producer.send(self._topic, value, partition=partition)
            sent.add_callback(lambda done, number=number: self._offsets.__setitem__(number, done.offset))
            sent.add_errback(self.refused.append)
            time.sleep(self._pause_s)
        producer.flush(PATIENCE_S)
        producer.close()
