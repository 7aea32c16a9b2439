"""`moldau streams run --processes`: one address, a restarted child, `--once`, a failure, and no orphans."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import urllib.error
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from tests.streams.brokers import small_broker
from tests.streams.runtime.test_process import ask
from tests.support import requirements
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

PROGRAM = """
import os, sys
from moldau.streams import App, count

def checked(word: str) -> str:
    if word == "bad" and "stream_child" in sys.argv[0]:
        raise ValueError("a bad word")
    return word

if "stream_child" in sys.argv[0]:
    with open("children", "a") as file:
        print(os.getpid(), file=file)
app = App("words", settings={"state.dir": "state"})
app.stream("lines", value=str).map(checked).group_by("value").aggregate("counts", n=count())
"""


def is_alive(pid: int) -> bool:
    listed = subprocess.run(
        [requirements.need("ps"), "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False
    )
    return listed.stdout.strip()[:1] not in ("", "Z")


@pytest.mark.large
def test_two_processes_share_the_work_one_status_and_one_exit(tmp_path: Path) -> None:
    (tmp_path / "words.py").write_text(PROGRAM)
    with small_broker(tmp_path / "broker") as broker:
        address, http = f"127.0.0.1:{broker.port}", f"127.0.0.1:{free_port()}"
        make_topic(address, "lines", 4)
        command = [sys.executable, "-m", "moldau", "streams", "run", "words:app", "-b", address, "--http", http]
        command += ["--processes", "2"]
        producer = Producer({"bootstrap.servers": address})

        def produce(words: list[str]) -> None:
            for number, word in enumerate(words):
                producer.produce("lines", word, partition=number % 4)
            assert producer.flush(30) == 0

        def get(path: str) -> dict[str, Any]:
            with suppress(urllib.error.URLError):
                if isinstance(found := ask(f"http://{http}", path), dict):
                    return found
            return {}

        def child() -> int:
            return int((tmp_path / "children").read_text().split()[-1])

        def is_shared() -> bool:
            members = Admin(Connection.build(address, "")).group("words").members
            return [len(each.assignment) for each in members] == [2, 2]

        def counts() -> list[int]:
            return [row["n"] for row in get("/tables/counts?start=w1&stop=w9").get("rows", ())]

        words = [f"w{number}" for number in range(10)] * 4
        produce(words)
        assert subprocess.run([*command, "--once"], cwd=tmp_path, timeout=100, check=False).returncode == 0
        assert not is_alive(child())
        process = subprocess.Popen(command, cwd=tmp_path)
        try:
            wait_until(lambda: get("/status").get("state") == "running" and is_shared() and counts() == [4] * 8)
            produce(words)
            wait_until(lambda: get("/status")["records_in"].get("lines") == 40 and counts() == [8] * 8)
            assert get("/status")["steps"][0]["watermark"] > 0
            os.kill(killed := child(), signal.SIGKILL)
            produce(words)
            wait_until(lambda: child() != killed and counts() == [12] * 8)
        finally:
            process.kill()
            process.wait()
        wait_until(lambda: not is_alive(child()))
        process = subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True)
        try:
            wait_until(lambda: get("/status").get("state") == "running" and is_shared())
            produce(["bad"] * 4)
            assert "a bad word" in process.communicate(timeout=60)[1]
            assert process.returncode == 1
        finally:
            process.kill()
