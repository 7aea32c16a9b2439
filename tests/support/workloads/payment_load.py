"""Clients that pay in transactions while brokers fail, and remember what they were told; workloads/payment_checker.py
judges it.

`JavaLoad` is Apache Kafka's own client: it sends records without transactions too, as those of
workloads/producer_load.py do.
"""

from __future__ import annotations

import asyncio
import logging
import subprocess
import time
from functools import partial
from pathlib import Path

import confluent_kafka
from aiokafka import AIOKafkaProducer, TopicPartition
from aiokafka.errors import KafkaError

from tests.support import peer
from tests.support.clients.transformer import EVERY_ABORT, AbortNeeded, persist
from tests.support.workloads.log_history import Send
from tests.support.workloads.payment_checker import EACH, Payer, value
from tests.support.workloads.producer_load import PATIENCE_S, Reachable, Worker, committed_offsets
from tests.support.workloads.transaction_history import Outcome

PAUSE_S = 0.01


class PayingWorker(Worker):
    """`ended`: why a producer had to be replaced by one with the same id."""

    def __init__(self, broker: Reachable, topic: str, partitions: int, name: str) -> None:
        super().__init__(name)
        self._broker = broker
        self._topic = topic
        self._partitions = partitions
        self.outcomes: list[Outcome] = []
        self.ended: list[str] = []

    @property
    def committed(self) -> int:
        return self.outcomes.count(Outcome.COMMITTED)

    def payer(self) -> Payer:
        """What it was told, once it has stopped."""
        return Payer(self.name, self.outcomes)

    def _begin(self) -> int:
        self.outcomes.append(Outcome.UNKNOWN)
        return len(self.outcomes) - 1


class ConfluentPayer(PayingWorker):
    """Without a group: librdkafka may hang for ever in that call (5456, 5511)."""

    def work(self) -> None:
        while not self._stopping.is_set():
            producer = confluent_kafka.Producer(
                {
                    "bootstrap.servers": self._broker.bootstrap,
                    "transactional.id": self.name,
                    "reconnect.backoff.max.ms": 200,
                    "linger.ms": 1,
                    "log_level": 0,
                }
            )
            try:
                persist(partial(producer.init_transactions, 30))
                while not self._stopping.is_set():
                    self._pay(producer)
                    time.sleep(PAUSE_S)
            except confluent_kafka.KafkaException as error:
                self.ended.append(str(error))

    def _pay(self, producer: confluent_kafka.Producer) -> None:
        number = self._begin()
        producer.begin_transaction()
        try:
            for part in range(EACH):
                producer.produce(self._topic, value(self.name, number, part), partition=part % self._partitions)
            if number % EVERY_ABORT == EVERY_ABORT - 1:
                producer.flush(PATIENCE_S)  # it ends what it has not begun at the coordinator, and dies of the answer
                raise AbortNeeded
            persist(lambda: producer.commit_transaction(30))
            self.outcomes[number] = Outcome.COMMITTED
        except AbortNeeded:
            persist(lambda: producer.abort_transaction(30))
            self.outcomes[number] = Outcome.ABORTED


class AiokafkaPayer(PayingWorker):
    def payer(self) -> Payer:
        position = committed_offsets(self._broker.bootstrap, self._topic, self.name, 1)[0]
        return Payer(self.name, self.outcomes, position)

    def work(self) -> None:
        logging.getLogger("aiokafka").setLevel(logging.CRITICAL)
        asyncio.run(self._work())

    async def _work(self) -> None:
        while not self._stopping.is_set():
            producer = AIOKafkaProducer(
                bootstrap_servers=self._broker.bootstrap, transactional_id=self.name, retry_backoff_ms=50
            )
            try:
                await producer.start()
                while not self._stopping.is_set():
                    await self._pay(producer)
                    await asyncio.sleep(PAUSE_S)
            except KafkaError as error:
                self.ended.append(repr(error))
            await producer.stop()

    async def _pay(self, producer: AIOKafkaProducer) -> None:
        number = self._begin()
        await producer.begin_transaction()
        for part in range(EACH):
            sent = await producer.send(self._topic, value(self.name, number, part), partition=part % self._partitions)
            sent.add_done_callback(lambda done: done.exception())  # the transaction fails with it
        await producer.send_offsets_to_transaction({TopicPartition(self._topic, 0): number + 1}, self.name)
        if number % EVERY_ABORT == EVERY_ABORT - 1:
            await producer.abort_transaction()
            self.outcomes[number] = Outcome.ABORTED
        else:
            await producer.commit_transaction()
            self.outcomes[number] = Outcome.COMMITTED


class JavaLoad(AiokafkaPayer):
    """java/Loading.java: one producer with transactions, whose name ends in "-tx", and one without."""

    def __init__(self, broker: Reachable, topic: str, payments: str, partitions: int, name: str) -> None:
        super().__init__(broker, payments, partitions, f"{name}-tx")
        self._producer = name
        self._offsets: dict[int, int] = {}
        self._sent = 0
        self.refused: list[object] = []
        source = str(Path(peer.SOURCES) / "Loading.java")
        self._process = subprocess.Popen(
            peer.java(source, broker.bootstrap, topic, payments, str(partitions), name, str(EACH)),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,  # with a share of the CPU of its own, as the nodes have
        )

    @property
    def acknowledged(self) -> int:
        return len(self._offsets)

    def sends(self) -> list[Send]:
        return [
            Send(self._producer, number % self._partitions, b"%s %d" % (self._producer.encode(), number), offset, True)
            for number in range(max(self._sent, len(self._offsets)))
            for offset in [self._offsets.get(number)]
        ]

    def stop(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        super().stop()
        assert self._process.wait(PATIENCE_S) == 0
        self._close()

    def kill(self) -> None:
        """Leave nothing behind, whatever happened."""
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()
            self._close()

    def _close(self) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        self._process.stdout.close()

    def work(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            word, _, rest = line.strip().partition(" ")
            if word == "ack":
                number, offset = map(int, rest.split())
                self._offsets[number] = offset
            elif word == "refused":
                self.refused.append(rest)
            elif word == "ended":
                self.ended.append(rest)
            elif word == "sent":
                self._sent, begun = map(int, rest.split())
                self._outcomes_up_to(begun)
            else:
                number = int(rest)
                self._outcomes_up_to(number + 1)
                self.outcomes[number] = Outcome(word)

    def _outcomes_up_to(self, count: int) -> None:
        self.outcomes += [Outcome.UNKNOWN] * (count - len(self.outcomes))
