"""A process of its own for members of consumer groups, so that they can be killed: librdkafka's, driven by lines.

    join NAME GROUP PROTOCOL SUBSCRIPTION INSTANCE     PROTOCOL: consumer or classic; INSTANCE: - for none
    leave NAME

It tells what happens as one JSON object a line, with the monotonic clock that all processes share:
`{"at": ns, "member": NAME, "event": "given" | "taken" | "seen" | "left" | "failed", "parts": [...], ...}`.
`java/MemberHost.java` does the same with Java's consumer.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from typing import Any

import confluent_kafka

OUTPUT = threading.Lock()


def tell(member: str, event: str, **more: Any) -> None:
    line = json.dumps({"at": time.monotonic_ns(), "member": member, "event": event, **more})
    with OUTPUT:
        print(line, flush=True)


class Member(threading.Thread):
    """One consumer that commits what it has seen."""

    def __init__(self, bootstrap: str, name: str, group: str, protocol: str, subscription: str, instance: str) -> None:
        super().__init__(daemon=True)
        self.member = name
        self.subscription = subscription
        self.leaving = threading.Event()
        self.settings: dict[str, Any] = {
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "group.protocol": protocol,
            "reconnect.backoff.max.ms": 200,  # a broker that is back must see it before its session is over
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "topic.metadata.refresh.interval.ms": 500,
        }
        if protocol == "classic":
            self.settings |= {"session.timeout.ms": 30_000, "heartbeat.interval.ms": 300}
        if instance != "-":
            self.settings["group.instance.id"] = instance

    def run(self) -> None:
        try:
            self.consume()
            tell(self.member, "left")
        except BaseException as error:
            tell(self.member, "failed", why=repr(error))

    def consume(self) -> None:
        consumer = confluent_kafka.Consumer(self.settings)
        handlers = {"on_assign": self.told("given"), "on_revoke": self.told("taken"), "on_lost": self.told("taken")}
        consumer.subscribe([self.subscription], **handlers)
        try:
            while not self.leaving.is_set():
                messages = [each for each in consumer.consume(100, 0.1) if each.error() is None]
                if messages:
                    tell(self.member, "seen", values=[(each.value() or b"").decode() for each in messages])
                    consumer.commit(asynchronous=True)
        finally:
            consumer.close()

    def told(self, event: str) -> Any:
        def tell_parts(_: object, parts: list[confluent_kafka.TopicPartition]) -> None:
            tell(self.member, event, parts=[f"{part.topic}/{part.partition}" for part in parts])

        return tell_parts


def main(bootstrap: str) -> None:
    members: dict[str, Member] = {}
    for line in sys.stdin:
        command, name, *more = line.split()
        if command == "join":
            members[name] = Member(bootstrap, name, *more)
            members[name].start()
        else:
            members.pop(name).leaving.set()


if __name__ == "__main__":
    main(sys.argv[1])
