"""`moldau streams run --processes`: one address, a restarted child, a failure, and `--once`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from tests.streams.brokers import small_broker
from tests.streams.runtime.test_process import ask
from tests.support.apps.connect_cluster import committed_values
from tests.support.brokers.ports import free_port
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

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
app = App("words", settings={"state.dir": "state", "heartbeat.interval.ms": "200"})
app.stream("lines", value=str).map(checked).group_by("value").aggregate("counts", n=count()).to("counts")
"""
WORDS = [f"w{number}" for number in range(10)] * 4


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    (tmp_path / "pooled_words.py").write_text(PROGRAM)
    with small_broker(tmp_path / "broker") as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "lines", 4)
        make_topic(address, "counts", 1)
        write_lines(address, WORDS)
        yield address


def write_lines(address: str, words: list[str]) -> None:
    produce(address, "lines", [ProducerRecord(word, partition=number % 4) for number, word in enumerate(words)])


def arguments(address: str, http: str) -> list[str]:
    return ["streams", "run", "pooled_words:app", "-b", address, "--http", http, "--processes", "2"]


def last_child(directory: Path) -> int:
    return int((directory / "children").read_text().split()[-1])


def test_two_processes_share_the_work_one_status_and_one_exit(address: str, tmp_path: Path) -> None:
    http = f"127.0.0.1:{free_port()}"
    admin = Admin(Connection.build(address, ""))

    def get(path: str) -> dict[str, Any]:
        return found if isinstance(found := ask(f"http://{http}", path), dict) else {}

    def is_shared() -> bool:
        is_running = get("/status").get("state") == "running"
        return is_running and [len(member.assignment) for member in admin.group("words").members] == [2, 2]

    def counts() -> list[int]:
        return [row["n"] for row in get("/tables/counts?start=w1&stop=w9").get("rows", ())]

    command = [sys.executable, "-m", "moldau", *arguments(address, http)]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as process:
        try:
            wait_until(lambda: get("/readyz"))
            assert is_shared(), "it is ready only when the child has restored its partitions too"
            wait_until(lambda: counts() == [4] * 8)
            write_lines(address, WORDS)
            wait_until(lambda: get("/status")["records_in"].get("lines") == 80 and counts() == [8] * 8)
            assert get("/status")["steps"][0]["watermark"] > 0
            os.kill(killed := last_child(tmp_path), signal.SIGKILL)
            wait_until(lambda: last_child(tmp_path) != killed)
            assert get("/readyz") == {"ready": True, "reasons": []}
            write_lines(address, WORDS)
            wait_until(lambda: is_shared() and counts() == [12] * 8)
            write_lines(address, ["bad"] * 4)
            assert "a bad word" in process.communicate(timeout=60)[1]
            assert process.returncode == 1
        finally:
            process.kill()


def test_once_ends_all_processes_when_all_records_are_counted(
    address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for tuning in ("keep_freed_memory", "reduce_gc_frequency"):  # they would outlast the test
        monkeypatch.setattr(f"moldau.streams.runtime.process.{tuning}", lambda: None)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    assert run([*arguments(address, ""), "--once"]) == 0
    assert "records read 40 (lines: 40)" in capsys.readouterr().err
    rows = [json.loads(value) for value in committed_values(Connection.build(address, ""), "counts")]
    assert {row["value"] for row in rows if row["n"] == 4} == set(WORDS)
    with pytest.raises(ProcessLookupError):
        os.kill(last_child(tmp_path), 0)
