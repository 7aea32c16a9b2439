"""kill -9 of worker, broker and OpenSearch under load: the index has each line once."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from moldau.core.net.http_client import HttpFailure
from tests.conftest import Result
from tests.support.apps.opensearch import OpenSearch
from tests.support.brokers.broker_under_test import chosen
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.prove

ROOT = Path(__file__).parents[3]


class Writer(threading.Thread):
    """Appends numbered lines until it is stopped."""

    def __init__(self, log: Path) -> None:
        super().__init__(daemon=True)
        self.log = log
        self.lines = 0
        self.stopped = threading.Event()

    def run(self) -> None:
        while not self.stopped.wait(0.05):
            with self.log.open("a") as file:
                file.writelines(f'{{"msg": "a line", "n": {self.lines + each}}}\n' for each in range(25))
            self.lines += 25


def configured(directory: Path, log: Path, url: str) -> list[str]:
    source = {"connector.class": "FileStreamSource", "file": str(log), "topic": "lines", "parser": "json"}
    sink = {"connector.class": "ElasticsearchSink", "connection.url": url, "topics": "lines", "key.ignore": "true"}
    settings = {
        "worker": {"listeners": "http://127.0.0.1:0", "moldau.restart.delay.max.ms": "2000"},
        "source": {"name": "in", **source},
        "sink": {"name": "out", **sink, "retry.backoff.max.ms": "1000"},
    }
    for name, each in settings.items():
        (directory / f"{name}.json").write_text(json.dumps(each))
    return [str(directory / f"{name}.json") for name in settings]


def count(search: OpenSearch) -> int:
    with suppress(HttpFailure, AssertionError):  # its shard may be recovering
        return int(search.call("GET", "/lines/_count")["count"])
    return 0


def numbers(search: OpenSearch) -> list[int]:
    search.call("POST", "/lines/_refresh")
    found: list[int] = []
    page = search.call("POST", "/lines/_search?scroll=5m", {"size": 10_000, "_source": ["n"], "sort": "_doc"})
    while page["hits"]["hits"]:
        found += [hit["_source"]["n"] for hit in page["hits"]["hits"]]
        page = search.call("POST", "/_search/scroll", {"scroll": "5m", "scroll_id": page["_scroll_id"]})
    return found


@pytest.mark.timeout(7200)
def test_no_document_is_lost_or_doubled(tmp_path: Path, result: Result) -> None:
    seed = random.randrange(1 << 32)
    victims = ["worker", "broker", "search"] * amount("search_kills", test=1, prove=5)
    random.Random(seed).shuffle(victims)
    writer = Writer(tmp_path / "log")
    with chosen(tmp_path / "broker") as broker, OpenSearch() as search:
        make_topic(broker.bootstrap, "lines", 3)
        command = [sys.executable, "-m", "moldau", "connect", "run", *configured(tmp_path, writer.log, search.url)]

        def start() -> subprocess.Popen[bytes]:
            with (tmp_path / "worker.log").open("ab") as errors:
                return subprocess.Popen([*command, "-b", broker.bootstrap], cwd=ROOT, stderr=errors)

        writer.start()
        worker = start()
        try:
            for victim in victims:
                lines = writer.lines
                wait_until(lambda lines=lines: count(search) > lines, "the sink goes on", timeout_s=300)
                if victim == "worker":
                    worker.kill()
                    worker.wait()
                    worker = start()
                else:
                    server = broker if victim == "broker" else search
                    server.kill()
                    server.start(900)
            writer.stopped.set()
            writer.join()
            wait_until(lambda: count(search) >= writer.lines, "the index has everything", timeout_s=300)
            worker.terminate()
            assert worker.wait(60) == 0
        finally:
            writer.stopped.set()
            worker.kill()
            worker.wait()
        found = numbers(search)
    lost = len(set(range(writer.lines)) - set(found))
    doubled = len(found) - len(set(found))
    result(rounds=len(victims), lines=writer.lines, lost=lost, doubled=doubled)
    assert (lost, doubled) == (0, 0), f"seed {seed}"
