"""Runs the shop's programs and projection as `moldau up` does: as processes on fixed ports, with a status directory."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.pipeline.last_report import STATUS_DIR
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.clients.producing import ProducerRecord, produce

START_MS = 1_700_000_040_000  # 2023-11-14 22:14:00 UTC
HOSTILE = "<img src=x onerror=alert(1)>"
BROKER = {
    "moldau.durability": "page-cache",
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}


class ShopProcess:
    """`name`: sales, strict or deposits."""

    def __init__(self, name: str, directory: Path, bootstrap: str, *more: str) -> None:
        self.status_dir = str(directory / "status")
        address = f"127.0.0.1:{free_port()}"
        self.url = f"http://{address}"
        module = "tests.support.apps.shop"
        words = ["streams", "run", f"{module}:{name}", "-X", f"state.dir={directory}"]
        if name == "deposits":
            database = f"sqlite:///{directory}/views.db"
            words = ["eventstore", "project", f"{module}:{name}", f"{module}:store", "--database", database]
        self.arguments = [*words, "--http", address, "-b", bootstrap, *more]
        self._command = [sys.executable, "-m", "moldau", *self.arguments]

    @contextmanager
    def running(self, **environment: str) -> Iterator[subprocess.Popen[bytes]]:
        variables = {**clean_environment(), STATUS_DIR: self.status_dir, **environment}
        with subprocess.Popen(self._command, env=variables, cwd=Path(__file__).parents[3]) as process:
            try:
                yield process
            finally:
                process.terminate()


def fill_shop(connection: Connection) -> None:
    """Offset 4 of `orders` is not JSON, 5 has no city, 6 is unmatched, and 7 is late."""

    def order(second: int, city: str | None, amount: int) -> str:
        return json.dumps({"time": START_MS + 1000 * second, "city": city, "email": "ann@shop.test", "amount": amount})

    cluster = Admin(connection)
    for topic in ("orders", "cities", "totals", "large-orders", "orders-dead"):
        cluster.create_topic(topic, 1, 1, {})
    produce(connection, "cities", [ProducerRecord('{"country": "CZ"}', key="Prague")])
    first = [order(1, "Prague", 20), order(2, "Prague", 1500), order(3, "Brno", 7), order(4, HOSTILE, 50)]
    produce(connection, "orders", [*first, "{broken", order(5, None, 1), order(70, "Linz", 300), order(6, "Brno", 9)])
