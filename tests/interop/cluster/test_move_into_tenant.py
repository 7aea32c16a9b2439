"""A secured Apache Kafka moves into a tenant under load, and a consumer group reads each record once."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenants import create_tenant
from moldau.client.admin.users import set_password
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import LATEST
from tests.support import requirements
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.cli.commands import Commands
from tests.support.peer import SMALL_INTERNAL_TOPICS, ApacheKafka
from tests.support.security.authorized_broker import STANDARD_AUTHORIZER
from tests.support.security.certificates import Site
from tests.support.security.sasl_listener import add_sasl
from tests.support.security.sasl_logins import SHA256
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = [pytest.mark.prove, pytest.mark.timeout(600)]

SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
SETTINGS = {
    **SMALL_INTERNAL_TOPICS,
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": "User:ANONYMOUS",  # the operator, at the plaintext listener
    "group.initial.rebalance.delay.ms": "0",
}
ACLS = (
    "User:mirror read,describe-configs on topic '*'",
    "User:mirror describe on group '*'",
    "User:mirror describe on cluster kafka-cluster",
    "User:shop read,write on topic '*'",
    "User:shop read on group billing",
    "User:shop write on transactional-id shop",
)
PRICES = "prices", 0


@contextmanager
def load(connection: Connection, numbers: Iterator[int], committed: list[int]) -> Iterator[None]:
    """Write transactions of ten orders and a price until the block ends. Every third transaction is aborted."""
    stops = threading.Event()

    def write() -> None:
        producer = connection.producer({"transactional.id": "shop", "compression.type": "lz4", "linger.ms": 1})
        producer.init_transactions(TIMEOUT_S)
        aborts = itertools.cycle((False, True, False))
        while not stops.is_set():
            orders = list(itertools.islice(numbers, 10))
            producer.begin_transaction()
            for number in orders:
                producer.produce("orders", str(number), partition=number % 3)
            producer.produce("prices", str(orders[-1]), key="tea")
            if next(aborts):
                producer.flush(TIMEOUT_S)
                producer.abort_transaction(TIMEOUT_S)
            else:
                producer.commit_transaction(TIMEOUT_S)
                committed.extend(orders)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            stops.set()
            writing.result()


def consume(connection: Connection, seen: list[int], count: int) -> None:
    """Read orders in the group `billing` until `seen` has `count` of them. Closing the consumer commits."""
    with closing(connection.consumer({"group.id": "billing", "auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe(["orders"])
        while len(seen) < count:
            message = consumer.poll(TIMEOUT_S)
            assert message is not None
            assert message.error() is None
            seen.append(int(message.value()))


def prices(connection: Connection) -> list[tuple[int, int, bytes]]:
    """Return the offset, timestamp and value of each committed record in the compacted topic."""
    rows = []
    with BulkReader(connection) as reader:
        end = reader.offsets([PRICES], LATEST)[PRICES]
        reader.seek({PRICES: 0})
        while reader.positions[PRICES] < end:
            rows += [(row.offset, row.timestamp, row.value) for part in reader.read(1) for row in part.records()]
    return rows


def test_a_secured_apache_kafka_moves_into_a_tenant(tmp_path: Path, capsys) -> None:
    requirements.need_peer()
    site = Site(tmp_path / "site")
    address = f"127.0.0.1:{free_port()}"
    kafka = ApacheKafka(tmp_path / "old", {**SETTINGS, **site.keys(), "log.cleaner.backoff.ms": "200"})
    kafka.more_listeners.append(f"SASL_SSL://{address}")
    kafka.configs["sasl.enabled.mechanisms"] = "SCRAM-SHA-256"
    kafka.configs["listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config"] = f"{SCRAM};"
    moldau = MoldauBroker(tmp_path / "new", SETTINGS)
    new_shop = Connection.build(None, "", overrides=add_sasl(moldau).librdkafka("SCRAM-SHA-256", "red/shop", "secret"))
    login = tmp_path / "old.properties"
    login.write_text(
        f"bootstrap.servers={address}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\n"
        f'sasl.jaas.config={SCRAM} username="mirror" password="secret";\n'
        f"ssl.truststore.type=PEM\nssl.truststore.location={site.ca}\n"
    )
    old_shop = Connection.build(None, "", login.read_text(), {"sasl.username": "shop"}, TIMEOUT_S)
    numbers = itertools.count()
    committed = []
    seen = []
    with kafka, moldau:
        old, new = (Connection.build(broker.bootstrap, "", timeout_s=TIMEOUT_S) for broker in (kafka, moldau))
        at_old = Commands(kafka.bootstrap, capsys)
        at_new = Commands(moldau.bootstrap, capsys)
        create_tenant(new, "red")
        for connection, user in ((old, "mirror"), (old, "shop"), (new, "red/shop")):
            set_password(connection, user, "secret", [SHA256])
        for acl in ACLS:
            at_old(f"acl create allow {acl}")
        admin = Admin(old)
        admin.create_unless_exists("orders", partitions=3, replication_factor=1, configs={})
        admin.create_unless_exists("prices", 1, 1, {"cleanup.policy": "compact", "segment.ms": "500"})
        admin.new_topics(["orders", "prices"])

        with load(old_shop, numbers, committed):
            consume(old_shop, seen, 50)
            wait_until(lambda: any(row[0] > 0 for row in prices(old)[:1]), "compaction has left a gap")
            at_new(f"mirror create old --from-config {login} --tenant red")
            consume(old_shop, seen, len(committed) + 200)
            wait_until(lambda: len(committed) > len(seen) + 50, "the group lags")
        at_new("mirror promote old --yes")

        copied = prices(new_shop)
        assert copied[0][0] > 0
        assert copied[-1] == prices(old)[-1]
        moved = len(committed)
        with load(new_shop, numbers, committed):
            wait_until(lambda: len(committed) > moved + 50, "the producer continues in the tenant")
        consume(new_shop, seen, len(committed))
        assert sorted(seen) == committed
