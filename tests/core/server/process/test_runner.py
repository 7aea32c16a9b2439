"""A broker as a process: signals, the ready line, exit codes, what is shown when it cannot start."""

from __future__ import annotations

import asyncio
import errno
import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError, StorageError
from moldau.core.config.node_config import parse_node_config
from moldau.core.log.recovery.checkpoint_files import MetaProperties, encode_meta_properties
from moldau.core.protocol.stored.metadata import PartitionRecord, TopicRecord
from moldau.core.server.process import runner as module
from moldau.core.server.process.runner import loop_factory
from tests.core.server.cluster.test_stored_metadata import store_metadata
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

SERVE = (
    "import json, sys; from moldau.core.server.process.runner import serve; sys.exit(serve(json.loads(sys.argv[1])))"
)


class Process:
    """`serve` in a process of its own, with the settings of a test."""

    def __init__(self, directory: Path, **settings: str) -> None:
        self.port = free_port()
        texts = {"log.dirs": str(directory), "listeners": f"PLAINTEXT://127.0.0.1:{self.port}"}
        texts |= {key.replace("_", "."): text for key, text in settings.items()}
        self.process = subprocess.Popen(
            [sys.executable, "-c", SERVE, json.dumps(texts)],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.said = ""

    def ready(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            self.said += line
            if "moldau is ready" in line:
                return
        raise AssertionError(self.said)

    def end(self, number: int | None = None) -> int:
        """Send a signal, wait; the exit status. `said` has all it wrote."""
        if number is not None:
            self.process.send_signal(number)
        _, rest = self.process.communicate(timeout=60)
        self.said += rest
        return self.process.returncode


@pytest.fixture
def processes() -> Iterator[list[Process]]:
    started: list[Process] = []
    yield started
    for each in started:
        if each.process.poll() is None:
            each.process.kill()
            each.process.communicate()


@pytest.mark.slow
def test_sighup_reloads_certificates_and_does_not_stop_the_broker(tmp_path: Path, processes: list[Process]) -> None:
    site = Site(tmp_path / "site")
    listeners = f"SSL://127.0.0.1:{free_port()}"
    running = Process(tmp_path / "data", **{**site.keys(), "listeners": listeners, "moldau.log.level": "INFO"})
    processes.append(running)
    running.ready()
    running.process.send_signal(signal.SIGHUP)
    assert running.process.stderr is not None
    assert any("listener SSL reloaded its keys and certificates" in line for line in running.process.stderr)
    assert running.end(signal.SIGTERM) == 0


@pytest.mark.prove
def test_a_second_broker_on_the_same_directory_is_rejected(tmp_path: Path, processes: list[Process]) -> None:
    with InProcessBroker(tmp_path) as first:
        second = Process(tmp_path)
        processes.append(second)
        assert second.end() == 1
    assert f"The data directory {tmp_path} is in use by another process" in second.said
    assert "moldau is ready" not in second.said
    assert first.clean


@pytest.mark.slow
def test_the_service_manager_is_notified_from_start_to_stop(
    tmp_path: Path, processes: list[Process], monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        monkeypatch.setenv("WATCHDOG_USEC", "200000")
        broker = Process(tmp_path / "data")
        processes.append(broker)
        told = manager.recv(1000).decode().split("\n")
        assert told == ["READY=1", f"STATUS=serving PLAINTEXT://127.0.0.1:{broker.port}"]
        with Wire("127.0.0.1", broker.port):
            assert [manager.recv(1000) for _ in range(3)] == [b"WATCHDOG=1"] * 3
        assert broker.end(signal.SIGTERM) == 0
        while (last := manager.recv(1000)) == b"WATCHDOG=1":
            pass
        assert last == b"STOPPING=1\nSTATUS=stopping"
    assert (tmp_path / "data" / ".kafka_cleanshutdown").exists()


def test_a_service_manager_hears_why_a_start_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, socket.socket() as taken:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        settings = {"log.dirs": str(tmp_path / "data"), "listeners": f"PLAINTEXT://127.0.0.1:{taken.getsockname()[1]}"}
        with closing(module.notifier()) as notifier:  # a process would close it by exiting
            monkeypatch.setattr(module, "notifier", lambda: notifier)
            with pytest.raises(StorageError, match="cannot listen on"):
                asyncio.run(module._serve(parse_node_config(settings), None))
        assert manager.recv(1000).startswith(b"ERRNO=%d\nSTATUS=cannot listen on " % errno.EADDRINUSE)


def test_a_missing_sibling_broker_is_named_with_the_flag_to_start_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for id, name in ((1, "data"), (3, "data-3")):
        (tmp_path / name).mkdir()
        meta = MetaProperties("MkU3OEVBNTcwNTJENDM2Qk", id, bytes([id] * 16))
        (tmp_path / name / "meta.properties").write_bytes(encode_meta_properties(meta))
    topic = bytes([7] * 16)
    partition = PartitionRecord(0, topic, [3], [3], leader=3, leader_epoch=0, partition_epoch=0)
    store_metadata(tmp_path / "data", [TopicRecord("orders", topic), partition])
    monkeypatch.setattr(module.log_format, "set_up", lambda *_: None)
    monkeypatch.setattr(module, "_run", lambda *_: 7)
    assert module.serve({"log.dirs": str(tmp_path / "data")}) == 7
    assert "holds orders-0 of broker 3: unless that broker runs separately, start with --brokers 3" in caplog.text


@pytest.mark.slow
def test_ctrl_c_stops_the_broker_cleanly_and_each_log_line_is_json(tmp_path: Path, processes: list[Process]) -> None:
    broker = Process(tmp_path, moldau_log_format="json", moldau_log_level="INFO")
    processes.append(broker)
    broker.ready()
    with Wire("127.0.0.1", broker.port):
        assert broker.end(signal.SIGINT) == 0
    assert (tmp_path / ".kafka_cleanshutdown").exists()
    assert "Traceback" not in broker.said
    lines = [json.loads(line) for line in broker.said.splitlines()]
    said = [line["message"] for line in lines]
    assert f"moldau is ready: PLAINTEXT://127.0.0.1:{broker.port}" in said
    assert said[-1] == "stopping"
    assert {line["broker"] for line in lines} == {1}


# -- the loop


@pytest.mark.parametrize("name", ["auto", "uvloop", "asyncio"])
def test_the_requested_event_loop_is_used(name: str) -> None:
    loop = loop_factory(name)()
    try:
        kind = type(loop).__module__.partition(".")[0]
        assert kind == ("asyncio" if name == "asyncio" else "uvloop")
    finally:
        loop.close()


def test_without_uvloop_auto_falls_back_and_uvloop_is_an_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "uvloop", None)
    assert loop_factory("auto") is asyncio.new_event_loop
    with pytest.raises(ConfigError, match="pip install uvloop"):
        loop_factory("uvloop")


# -- who ends it


async def _never() -> None:
    await asyncio.Event().wait()


async def _at_once() -> None:
    return None


def test_first_reports_which_of_two_awaitables_finished() -> None:
    async def main() -> list[bool]:
        return [await module._first(_at_once(), _never()), await module._first(_never(), _at_once())]

    assert asyncio.run(main()) == [False, True]


@pytest.mark.slow
def test_a_start_that_waits_for_other_nodes_can_be_stopped(tmp_path: Path) -> None:
    metrics = free_port()
    waiting = MoldauBroker(
        tmp_path,
        {
            "process.roles": "broker",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.bootstrap.servers": f"127.0.0.1:{free_port()}",
            "moldau.cluster.id": "MkU3OEVBNTcwNTJENDM2Qk",
            "moldau.metrics.listener": f"127.0.0.1:{metrics}",
        },
    )
    waiting.launch()
    wait_until(lambda: _answers(metrics), "it waits")
    assert waiting.stop() == 0


def _answers(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
