"""`app.run()`: a process that answers queries while it runs, and ends in order at SIGTERM."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from tests.streams.brokers import small_broker
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

PROGRAM = """
import logging, sys
from datetime import timedelta
from moldau.streams import App, count, tumbling

logging.basicConfig(level=logging.INFO)
app = App("words", bootstrap_servers=sys.argv[1], settings={"heartbeat.interval.ms": "200"})
lines = app.stream("lines", value=str)
lines.group_by("value").aggregate("counts", n=count())
lines.group_by_key().window(tumbling(timedelta(hours=1)), keep=timedelta(days=1)).aggregate("hourly", n=count())
app.run(http="127.0.0.1:0")
print("ended")
"""
HOUR_MS = 3_600_000


def ask(address: str, path: str) -> Any:
    try:
        with urllib.request.urlopen(address + path, timeout=30) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code


@pytest.mark.slow
def test_any_process_answers_for_all_and_ends_on_sigterm(tmp_path: Path) -> None:
    words = [f"w{number}" for number in range(20)]
    with ExitStack() as stack:
        broker = stack.enter_context(small_broker(tmp_path / "data"))
        bootstrap = f"127.0.0.1:{broker.port}"
        make_topic(bootstrap, "lines", 4, {"retention.ms": "-1"})  # the records are of long ago
        producer = Producer({"bootstrap.servers": bootstrap, "partitioner": "murmur2_random"})
        for number, word in enumerate(words):
            for _ in range(number + 1):
                producer.produce("lines", word, word, timestamp=HOUR_MS * 1000)
        assert producer.flush(30) == 0
        command, addresses, pipe = [sys.executable, "-c", PROGRAM, bootstrap], [], subprocess.PIPE
        processes = [stack.enter_context(subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True)) for _ in "ab"]
        for process in processes:
            stack.callback(process.kill)
        for process in processes:
            assert process.stderr is not None
            while not (found := re.search(r"answers queries at (http://\S+)", process.stderr.readline())):
                assert process.poll() is None
            addresses.append(found.group(1))
        top = [{"value": f"w{number}", "n": number + 1} for number in (19, 18, 17)]
        expected = [top, [row["value"] for row in top], 2 * [number + 1 for number in range(20)]]

        def answers(address: str) -> list[Any]:
            """The first rows, also of a window, and each row by its key."""
            first = ask(address, "tables/counts?by=n&first=3")
            hourly = ask(address, "tables/hourly?by=n&first=3")
            if isinstance(first, int) or isinstance(hourly, int):
                return [first, hourly]
            rows = [ask(address, f"tables/{table}/{word}") for table in ("counts", "hourly") for word in words]
            numbers = [row if isinstance(row, int) else row["n"] for row in rows]
            return [first["rows"], [row["key"] for row in hourly["rows"]], numbers]

        wait_until(
            lambda: all(map(has_some, addresses)) and all(answers(address) == expected for address in addresses),
            state=lambda: [answers(address) for address in addresses],
            timeout_s=100,
        )
        assert [ask(address, "tables/counts/none") for address in addresses] == [404, 404]
        assert ask(addresses[0], "")["app"] == "words"
        for process in processes:
            process.terminate()
        assert [(each.communicate(timeout=60)[0], each.returncode) for each in processes] == [("ended\n", 0)] * 2


def has_some(address: str) -> bool:
    """Whether a process has a part of the partitions, and not all."""
    share = ask(address, "shares/counts")
    return isinstance(share, dict) and 0 < len(share["partitions"]) < 4
