"""Each process of a program answers queries for all of them. Threads play the processes."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.streams import App, count, tumbling
from moldau.streams.runtime import process
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

HOUR_MS = 3_600_000
WORDS = [f"w{number}" for number in range(6)]


def run(connection: Connection, port: int, parent: Mock | None) -> None:
    app = App("words")
    lines = app.stream("lines", value=str)
    lines.group_by("value").aggregate("counts", n=count())
    lines.group_by_key().window(tumbling(timedelta(hours=1)), keep=timedelta(days=1)).aggregate("hourly", n=count())
    process.run(app.plan(), app.attach, connection, f"127.0.0.1:{port}", parent=parent)


def ask(address: str, path: str) -> Any:
    try:
        with urllib.request.urlopen(address + path, timeout=30) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            return error.code
    except urllib.error.URLError:
        return None


def partitions_of(address: str) -> list[int]:
    share = ask(address, "shares/counts")
    return share["partitions"] if isinstance(share, dict) else []


def responses(address: str) -> list[Any]:
    """Return the first rows, also of a window, and the count of each word by its key."""
    first, hourly = (ask(address, f"tables/{table}?by=n&first=3") for table in ("counts", "hourly"))
    if isinstance(first, int) or isinstance(hourly, int):
        return [first, hourly]
    rows = [ask(address, f"tables/{table}/{word}") for table in ("counts", "hourly") for word in WORDS]
    numbers = [row if isinstance(row, int) else row["n"] for row in rows]
    return [first["rows"], [row["key"] for row in hourly["rows"]], numbers]


@pytest.mark.slow
def test_a_process_and_its_child_both_answer_for_all(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stopping = ShutdownFlag()
    ports = (free_port(), free_port())
    monkeypatch.setattr(process, "ShutdownFlag", lambda: stopping)
    for name in ("keep_freed_memory", "reduce_gc_frequency", "shutdown_on_signals"):  # they affect the whole process
        monkeypatch.setattr(process, name, nullcontext)
    addresses = [f"http://127.0.0.1:{port}/" for port in ports]
    top = [{"value": f"w{number}", "n": number + 1} for number in (5, 4, 3)]
    expected = [top, [row["value"] for row in top], 2 * [1, 2, 3, 4, 5, 6]]
    with small_broker(tmp_path) as broker, ThreadPoolExecutor(2) as threads:
        bootstrap = f"127.0.0.1:{broker.port}"
        connection = Connection.build(bootstrap, "", overrides={"heartbeat.interval.ms": "200"})
        make_topic(bootstrap, "lines", 2, {"retention.ms": "-1"})  # the records are of long ago
        try:
            runs = [threads.submit(run, connection, ports[0], None)]
            wait_until(lambda: partitions_of(addresses[0]))
            runs.append(threads.submit(run, connection, ports[1], Mock()))
            wait_until(lambda: ask(addresses[1], "readyz") == {"ready": True, "reasons": []})
            assert sorted(map(partitions_of, addresses)) == [[0], [1]]
            producer = Producer({"bootstrap.servers": bootstrap, "partitioner": "murmur2_random"})
            for number, word in enumerate(WORDS):
                for _ in range(number + 1):
                    producer.produce("lines", word, word, timestamp=HOUR_MS * 1000)
            assert producer.flush(30) == 0
            wait_until(
                lambda: all(responses(address) == expected for address in addresses),
                state=lambda: [responses(address) for address in addresses],
            )
            assert all(ask(address, "shares/counts")["rows"] for address in addresses)
            assert [ask(address, "tables/counts/none") for address in addresses] == [404, 404]
            assert ask(addresses[0], "")["app"] == "words"
        finally:
            stopping.request()
    for finished in runs:
        finished.result()
