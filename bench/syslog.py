"""Syslog over TCP into a topic as JSON, beside rsyslog with imptcp and omkafka. Both write to a Moldau broker."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
import time
from contextlib import AbstractContextManager, closing, suppress
from pathlib import Path

import confluent_kafka

from bench.applications import running, steady
from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.rsyslog import SYSLOG_JSON, kafka_output, rsyslog, tcp_input
from bench.sides import Side
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.wire.topic_admin import make_topic

MESSAGE_BYTES = 200
_BEGIN_S = 1_700_000_000
_CONNECT_S = 60.0
_APPS = ("sshd", "nginx", "postfix/smtpd", "cron", "billing")


class SyslogToTopic:
    """RFC 3164 messages of 200 bytes over one connection, into one partition."""

    name = "connect-syslog"
    own_brokers = True

    def __init__(self) -> None:
        peer = "rsyslog with imptcp and omkafka"
        self.rate = Figure("syslog over TCP to topic: rate", "messages/s", "page-cache", Better.HIGHER, peer)
        self.cpu = Figure("syslog over TCP to topic: CPU per million", "s", "page-cache", against=peer)

    @property
    def figures(self) -> tuple[Figure, ...]:
        return (self.rate, self.cpu)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Write the messages. Each round's first fifth warms up its own process."""
        path = _place(side) / "messages"
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("w") as file:
                file.writelines(map(_message, range(_messages_of(scale))))

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        place = _place(side)
        topic = f"{side.name}-{round_number}"
        port = free_port()
        with MoldauBroker(place, {"moldau.durability": "page-cache"}) as broker:
            make_topic(broker.bootstrap, topic)
            receiver: AbstractContextManager[subprocess.Popen[bytes]]
            if side.name == "peer":
                receiver = rsyslog(place, tcp_input(port), SYSLOG_JSON, kafka_output(broker.bootstrap, topic))
            else:
                receiver = running(_worker(place, broker.bootstrap, topic, port), place / f"{topic}.log")
            consumer = confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "ends"})
            partition = confluent_kafka.TopicPartition(topic, 0)
            with closing(consumer), receiver as process:
                threading.Thread(target=_send, args=(place / "messages", port), daemon=True).start()
                count, used = steady(
                    process, lambda: consumer.get_watermark_offsets(partition, 30)[1], _messages_of(scale)
                )
        return Measured({self.rate: count / used.seconds, self.cpu: used.cpu_seconds / count * 1e6}, used)


def syslog_rows() -> list[Row]:
    return [SyslogToTopic()]


def _place(side: Side) -> Path:
    """The folder that both sides use; it also holds the broker's data."""
    return side.broker.directory.parent / "both"


def _messages_of(scale: Scale) -> int:
    return scale.bulk_bytes // (2 * MESSAGE_BYTES)


def _message(number: int) -> str:
    at = time.strftime("%b %e %H:%M:%S", time.gmtime(_BEGIN_S + number // 1000))
    head = f"<{24 + number % 7}>{at} web-{number % 20} {_APPS[number % 5]}[{number % 30_000}]: "
    text = (
        f"request {number} of customer {number * 7919 % 100_000} from 198.51.100.{number % 250} took {number % 977} ms"
    )
    return (head + text).ljust(MESSAGE_BYTES - 1, ".") + "\n"


def _worker(place: Path, bootstrap: str, topic: str, port: int) -> list[str]:
    worker = place / "worker.properties"
    connector = place / "connector.json"
    worker.write_text(f"bootstrap.servers={bootstrap}\nlisteners=http://127.0.0.1:{free_port()}\n")
    config = {"connector.class": "SyslogSource", "listeners": f"tcp://127.0.0.1:{port}", "topic": topic}
    connector.write_text(json.dumps({"name": topic, "config": config}))
    return [sys.executable, "-m", "moldau", "connect", "run", str(worker), str(connector)]


def _send(messages: Path, port: int) -> None:
    deadline = time.monotonic() + _CONNECT_S
    while time.monotonic() < deadline:
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)) as sender:
            with messages.open("rb") as file:
                sender.sendfile(file)
            return
        time.sleep(0.05)
