"""A pool of workers that print the SHA-256 of files. Each record of the topic `files` is a path."""

import hashlib
import logging
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

WORKERS = 4

log = logging.getLogger("workers")
stopping = threading.Event()


def process(path: bytes) -> AcknowledgeType:
    try:
        with open(path, "rb") as file:
            log.info("%s %r", hashlib.file_digest(file, "sha256").hexdigest(), os.fsdecode(path))
    except (IsADirectoryError, ValueError) as error:
        log.error("rejected: %s", error)
        return AcknowledgeType.REJECT  # another attempt cannot help
    except OSError as error:
        log.warning("released: %s", error)
        return AcknowledgeType.RELEASE  # it returns after the group's backoff
    return AcknowledgeType.ACCEPT


def work() -> None:
    settings = {
        "bootstrap.servers": os.environ["MOLDAU_BOOTSTRAP"],
        "group.id": "hashers",
        "share.acknowledgement.mode": "explicit",
        "max.poll.records": 1,  # all jobs of a poll must be done before their lock expires
        "fetch.wait.max.ms": 10,  # brokers are asked in turn, so one without jobs must not hold up the others
    }
    with ShareConsumer(settings) as consumer:  # it is not thread-safe, so each worker has its own
        consumer.subscribe(["files"])
        while not stopping.is_set():
            for record in consumer.poll(0.5):
                if record.error():
                    raise KafkaException(record.error())
                consumer.acknowledge(record, process(record.value() or b""))
            for error in filter(None, consumer.commit_sync().values()):
                log.warning("not confirmed, so these jobs may run again: %s", error)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(threadName)s %(message)s")
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopping.set())
    with ThreadPoolExecutor(WORKERS, "worker") as pool:
        workers = [pool.submit(work) for _ in range(WORKERS)]
        for worker in workers:
            worker.add_done_callback(lambda _: stopping.set())  # a failed worker ends the process
    for worker in workers:
        worker.result()
