"""The two sides of the benchmark: a broker process, its topics, and the compiled clients run against it."""

from __future__ import annotations

import glob
import json
import os
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import confluent_kafka

from bench.build import program
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.peer import SERVER_JVM, ApacheKafka
from tests.support.security.certificates import Site
from tests.support.wire.topic_admin import delete_topic, make_topic, make_topics

# Deleted topics give their pages back soon, so that one row's data is not written to disk during the next.
BENCH_CONFIGS = {"log.segment.delete.delay.ms": "100"}

# The credentials for the SASL_SSL rows.
USER, PASSWORD = "bench", "secret"
JAAS = "listener.name.sasl_ssl.plain.sasl.jaas.config"
LOGIN = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{USER}="{PASSWORD}";'
# Bulk rows write to a few partitions, like a typical topic.
PARTITIONS = 4
PLAINTEXT = "PLAINTEXT"

BROKERS: dict[str, type[BrokerProcess]] = {"moldau": MoldauBroker, "peer": ApacheKafka}


@dataclass(slots=True)
class Usage:
    """What a broker used while something ran."""

    seconds: float = 0.0
    cpu_seconds: float = 0.0

    @property
    def cores(self) -> float:
        return self.cpu_seconds / self.seconds if self.seconds else 0.0


class Side:
    """One broker and what the rows do with it. `secured`: it listens under TLS too."""

    def __init__(self, name: str, directory: Path, *, secured: bool = False) -> None:
        self.name = name
        self.broker = BROKERS[name](directory / name, BENCH_CONFIGS)
        if isinstance(self.broker, ApacheKafka):
            self.broker.jvm = SERVER_JVM
        if secured:
            site = self._site = Site(directory / f"{name}-certificates")
            self.broker.configs |= site.keys() | {"sasl.enabled.mechanisms": "PLAIN", JAAS: LOGIN}
            self._ports = {protocol: free_port() for protocol in ("SSL", "SASL_SSL")}
            self.broker.more_listeners = [f"{name}://{self.broker.host}:{port}" for name, port in self._ports.items()]

    def way(self, protocol: str) -> dict[str, object]:
        """The options that connect the compiled clients to one of this broker's listeners."""
        broker = self.broker
        if protocol == PLAINTEXT:
            return {"host": broker.host, "port": broker.port}
        login = {"user": USER, "password": PASSWORD} if protocol.startswith("SASL") else {}
        return {"host": broker.host, "port": self._ports[protocol], "ca": self._site.ca, **login}

    def settings(self, protocol: str) -> dict[str, object]:
        """The same for librdkafka."""
        broker = self.broker
        if protocol == PLAINTEXT:
            return {"bootstrap": broker.bootstrap}
        settings = {"security.protocol": protocol, "ssl.ca.location": self._site.ca}
        if protocol.startswith("SASL"):
            settings |= {"sasl.mechanism": "PLAIN", "sasl.username": USER, "sasl.password": PASSWORD}
        more = ",".join(f"{key}={value}" for key, value in settings.items())
        return {"bootstrap": f"{broker.host}:{self._ports[protocol]}", "settings": more}

    def client_settings(self) -> dict[str, str]:
        """Return the settings with which an application connects to this side."""
        return {"bootstrap.servers": self.broker.bootstrap}

    def make_topic(self, name: str, partitions: int, mode: str) -> None:
        """Create a topic with the durability `mode` and wait until every partition is served."""
        make_topic(self.broker.bootstrap, name, partitions, self.broker.topic_configs(mode))

    def make_topics(self, names: Sequence[str], mode: str) -> None:
        """Create topics of one partition each."""
        make_topics(self.broker.bootstrap, names, self.broker.topic_configs(mode))

    def delete_topic(self, name: str) -> None:
        """Delete a topic and wait for the disk to settle, so that every round starts in the same state."""
        delete_topic(self.broker.bootstrap, name)
        time.sleep(0.5)
        os.sync()

    @contextmanager
    def usage(self) -> Iterator[Usage]:
        """What the broker uses while the block runs."""
        used = Usage()
        start = time.monotonic()
        cpu = self.broker.cpu_seconds()
        yield used
        used.seconds, used.cpu_seconds = time.monotonic() - start, self.broker.cpu_seconds() - cpu

    def jvm_pids(self) -> list[int]:
        """The running JVMs of this side."""
        return [self.broker.pid] if isinstance(self.broker, ApacheKafka) and self.broker.running else []

    def memory_bytes(self) -> int:
        """Resident memory now."""
        return self.broker.rss_bytes()

    def close(self) -> None:
        if self.broker.running:
            self.broker.stop()


class ClientFailed(Exception):
    """A compiled client failed, or did not receive all records."""


def run_program(name: str, *verbs: str, **options: object) -> dict[str, float]:
    """Run a compiled client and return the JSON it printed. Raises ClientFailed."""
    arguments = [part for key, value in options.items() for part in (f"--{key}", str(value))]
    done = subprocess.run([str(program(name)), *verbs, *arguments], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise ClientFailed(f"{name} {' '.join(arguments)} ended with {done.returncode}: {done.stdout}{done.stderr}")
    answer: dict[str, float] = json.loads(done.stdout)
    return answer


def librdkafka() -> str:
    """The shared library inside the confluent-kafka wheel."""
    package = Path(confluent_kafka.__file__).parent
    found = glob.glob(str(package.parent / "confluent_kafka.libs" / "librdkafka-*.so*"))
    if not found:
        raise RuntimeError("this confluent-kafka brings no librdkafka of its own: install the manylinux wheel")
    return found[0]


def produce_bulk(
    side: Side,
    topic: str,
    size: int,
    volume: int,
    partitions: int = PARTITIONS,
    protocol: str = PLAINTEXT,
    **options: object,
) -> dict[str, float]:
    """`volume` bytes of records of `size` by librdkafka; `options` as in `bulk.c`."""
    return run_program(
        "bulk",
        "produce",
        library=librdkafka(),
        **side.settings(protocol),
        topic=topic,
        partitions=partitions,
        size=size,
        records=volume // size,
        **options,
    )
