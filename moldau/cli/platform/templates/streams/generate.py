"""Sends orders.csv if the topic is empty, then random orders. With `moldau up --once` it sends only the file."""

import csv
import json
import os
import random
import signal
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

CLUSTER = {"bootstrap.servers": os.environ.get("MOLDAU_BOOTSTRAP", "localhost:9092")}
PRICES = {"tea": 300, "coffee": 350, "cake": 450}


def is_empty(topic: str) -> bool:
    consumer = Consumer({**CLUSTER, "group.id": "generate"})
    try:
        partitions = consumer.list_topics(topic, 30).topics[topic].partitions
        return not any(consumer.get_watermark_offsets(TopicPartition(topic, index), 30)[1] for index in partitions)
    finally:
        consumer.close()


def send(producer: Producer, product: str, cents: int, at_s: float) -> None:
    producer.produce("orders", json.dumps({"product": product, "cents": cents, "at": int(at_s * 1000)}), product)
    producer.poll(0)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped early" if os.environ.get("MOLDAU_ONCE") else 0))
    producer = Producer({**CLUSTER, "enable.idempotence": True})
    try:
        if is_empty("orders"):
            start_s = (time.time() // 10 - 3) * 10  # the sample covers the last three windows
            with open("orders.csv", newline="") as file:
                for row in csv.DictReader(file):
                    send(producer, row["product"], int(row["cents"]), start_s + int(row["second"]))
        while not os.environ.get("MOLDAU_ONCE"):
            product = random.choice(list(PRICES))
            send(producer, product, PRICES[product] * random.randint(1, 3), time.time())
            time.sleep(random.uniform(0.0, 0.3))
    finally:
        if unsent := producer.flush(20):
            sys.exit(f"{unsent} orders were not sent")
