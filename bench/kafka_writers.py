"""Compares ways to write an event store on Apache Kafka: `python -m bench.kafka_writers [SECONDS]`.

Each writer appends single events to its own stream, so every failed transaction is the protocol's own doing.

    queued     the product: transactional intent, and processes take turns
    unqueued   the same without turns
    fenced     one transactional id for all processes; whoever wants to write takes it
    moldau     the product on a Moldau broker, for comparison
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

from moldau.client.config import Connection
from moldau.client.events.transactional import TransactionalProducer
from moldau.eventstore.logs.kafka.intent_writer import IntentWriter
from moldau.eventstore.logs.kafka.transactions import QueuedTransactions
from moldau.eventstore.logs.log import EncodedEvent, StreamQuery
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.peer import ApacheKafka
from tests.support.simulation.kafka_store import UncheckedWriter

EVENT = EncodedEvent("deposited", b'{"type":"deposited","amount":1}')
SHAPES = ((1, 1), (1, 32), (4, 8))  # processes, writers in each
LOADED_EVENTS = 200_000


class _WithoutTurns(QueuedTransactions):
    async def begin(self) -> None:
        await self.abort()
        if not self._producer.is_ready:
            await self._producer.init()


def _use_variant(log: TopicLog, variant: str) -> None:
    kafka = log._kafka_streams()
    topic = kafka._transactions._topic
    queue = kafka._queue
    transactions = kafka._transactions = _WithoutTurns(log.connection, topic, queue, None)
    if variant == "fenced":
        transactions._producer = TransactionalProducer(log.connection, topic, topic.name, queue.timeout_ms)
    kafka.writer = (UncheckedWriter if variant == "fenced" else IntentWriter)(kafka.reader, transactions, 60)


async def _client(address: str, topic: str, variant: str, writers: int, seconds: float) -> None:
    """Says when it is ready, starts on a line of input, and prints the seconds that each append took."""
    log = TopicLog(Connection.build(address, "", timeout_s=60), topic)
    await log.open()
    if variant in ("unqueued", "fenced"):
        _use_variant(log, variant)
    await log.append(uuid.uuid4().hex, [EVENT], 0, "")
    print(flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    deadline = time.monotonic() + seconds
    latencies = list[float]()

    async def write(stream: str) -> None:
        version = 0
        while (begun := time.monotonic()) < deadline:
            await log.append(stream, [EVENT], version, uuid.uuid4().hex)
            latencies.append(time.monotonic() - begun)
            version += 1

    await asyncio.gather(*(write(uuid.uuid4().hex) for _ in range(writers)))
    await log.close()
    print(json.dumps(latencies))


def _measure(address: str, variant: str, processes: int, writers: int, seconds: float) -> str:
    arguments = [address, uuid.uuid4().hex, variant, str(writers), str(seconds)]
    command = [sys.executable, "-m", "bench.kafka_writers", *arguments]
    pipe = subprocess.PIPE
    clients = [subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) for _ in range(processes)]
    try:
        for client in clients:
            assert client.stdout is not None
            client.stdout.readline()
        for client in clients:
            print(file=client.stdin, flush=True)
        results = [json.loads(client.communicate(timeout=120)[0]) for client in clients]
    finally:
        for client in clients:
            client.kill()
    latencies = sorted(each for result in results for each in result)
    return (
        f"{variant:9} {processes} x {writers:2} writers: {len(latencies) / seconds:6.0f} appends/s, median "
        f"{1000 * latencies[len(latencies) // 2]:5.1f} ms, longest {1000 * latencies[-1]:5.0f} ms, "
        f"smallest share {min(map(len, results)) / len(latencies):.0%}"
    )


async def _first_load(address: str) -> str:
    connection = Connection.build(address, "", timeout_s=60)
    writer = TopicLog(connection, "loaded")
    reader = TopicLog(connection, "loaded")
    await writer.open()
    await asyncio.gather(*(writer.append(f"s{n}", [EVENT] * 100, 0, "id") for n in range(LOADED_EVENTS // 100)))
    await writer.close()
    await reader.open()
    begun = time.process_time()
    await reader.read_streams([StreamQuery("s0")])
    seconds = time.process_time() - begun
    await reader.close()
    return f"first load from {LOADED_EVENTS:,} events: {seconds:.2f} s of client CPU"


def main(seconds: float) -> None:
    with tempfile.TemporaryDirectory() as directory:
        with ApacheKafka(Path(directory, "kafka")) as kafka:
            _measure(kafka.bootstrap, "queued", 1, 1, 4 * seconds)  # warms up the JVM
            for shape in SHAPES:
                for variant in ("queued", "unqueued", "fenced"):
                    print(_measure(kafka.bootstrap, variant, *shape, seconds), flush=True)
            print(asyncio.run(_first_load(kafka.bootstrap)), flush=True)
        with MoldauBroker(Path(directory, "moldau")) as moldau:
            for shape in SHAPES:
                print(_measure(moldau.bootstrap, "moldau", *shape, seconds), flush=True)


if __name__ == "__main__":
    if len(sys.argv) > 2:
        asyncio.run(_client(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]), float(sys.argv[5])))
    else:
        main(float(sys.argv[1]) if sys.argv[1:] else 3)
