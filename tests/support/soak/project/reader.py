"""Consumes in a group until it is killed, which leaves the broker with a member that never said goodbye."""

import os
import sys

from confluent_kafka import Consumer
from guest import login

settings = {"bootstrap.servers": os.environ["MOLDAU_BOOTSTRAP"], "group.id": sys.argv[1], "session.timeout.ms": 10_000}
consumer = Consumer(settings | login("certs/ca.pem", os.environ["PASSWORD"]))
consumer.subscribe(["visits"])
while True:
    consumer.poll(1)
