"""Simulated visitors: their countries, their clicks of the last minutes, and then ten clicks a second."""

from __future__ import annotations

import json
import os
import random
import signal
import sys
import time

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

COUNTRIES = {f"visitor-{number}": ["cz", "de", "at"][number % 3] for number in range(50)}
PAGES = ["/", "/", "/", "/pricing", "/pricing", "/docs", "/blog/streams", "/health"]
MINUTES = 3  # of clicks that are there from the start
CLUSTER = {"bootstrap.servers": os.environ.get("MOLDAU_BOOTSTRAP", "localhost:9092")}


def last_click_ms() -> int:
    """The time of an earlier run's last click. That run has already sent the clicks before it."""
    admin = AdminClient(CLUSTER)
    partitions = admin.list_topics("views", 30).topics["views"].partitions
    found = admin.list_offsets({TopicPartition("views", each): OffsetSpec.max_timestamp() for each in partitions})
    return max(each.result().timestamp for each in found.values())


def click(producer: Producer, at: int) -> None:
    user = random.choice(list(COUNTRIES))
    producer.produce("views", json.dumps({"user": user, "page": random.choice(PAGES), "at": at}), user)
    producer.poll(0)


def main(producer: Producer) -> None:
    for user, country in COUNTRIES.items():
        producer.produce("users", json.dumps({"country": country}), user)
    producer.flush(20)
    if not os.environ.get("MOLDAU_ONCE"):
        time.sleep(1)  # a click that reaches the running program before its user has no country
    now_ms = int(time.time() * 1000)
    for at in range(max(now_ms - MINUTES * 60_000, last_click_ms()), now_ms, 100):
        click(producer, at)
    while not os.environ.get("MOLDAU_ONCE"):
        click(producer, int(time.time() * 1000))
        time.sleep(0.1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped early" if os.environ.get("MOLDAU_ONCE") else 0))
    producer = Producer({**CLUSTER, "partitioner": "murmur2_random"})
    try:
        main(producer)
    finally:
        if unsent := producer.flush(20):
            sys.exit(f"{unsent} records were not sent")
