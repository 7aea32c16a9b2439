"""The image's entry point as a process: process 1 of its own where we may, Kafka's variables, health, a clean stop."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.deploy.deploy_files import command
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

pytestmark = pytest.mark.slow

# A namespace of its own, if we may have one: then the entry point is process 1, as in a container.
ALONE = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
CLUSTER_ID = "4L6g3nShT-eMCtK--X86sw"


def as_process(word: str) -> list[str]:
    """The image's command, of the environment that the tests run in."""
    program, *rest = command(word)
    assert program == "moldau"
    return [sys.executable, "-m", "moldau", *rest]


def may_be_alone() -> bool:
    return (
        shutil.which("unshare") is not None
        and subprocess.run([*ALONE, "true"], capture_output=True, timeout=60).returncode == 0
    )


class Container:
    """What the engine would run."""

    def __init__(self, directory: Path, *, alone: bool) -> None:
        self.port, self.controller_port, self.health_port = free_port(), free_port(), free_port()
        self.alone = alone
        self.log = directory / "log"
        self.environment = {
            **clean_environment(),
            "KAFKA_NODE_ID": "7",
            "KAFKA_PROCESS_ROLES": "broker,controller",
            "KAFKA_LISTENERS": f"PLAINTEXT://0.0.0.0:{self.port},CONTROLLER://0.0.0.0:{self.controller_port}",
            "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://localhost:{self.port}",
            "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "KAFKA_CONTROLLER_QUORUM_VOTERS": f"7@localhost:{self.controller_port}",
            "KAFKA_LOG_DIRS": str(directory / "data"),
            "KAFKA_HEAP_OPTS": "-Xmx1G",
            "KAFKA_LOG_CLEANER_NO_SUCH_KEY": "1",
            "CLUSTER_ID": CLUSTER_ID,
            "MOLDAU_METRICS_LISTENER": f"0.0.0.0:{self.health_port}",
        }
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [*(ALONE if alone else []), *as_process("ENTRYPOINT")],
                env=self.environment,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
            )

    @property
    def pid(self) -> int:
        """The entry point's own."""
        return children_of(self.process.pid)[0] if self.alone else self.process.pid

    def check(self) -> subprocess.CompletedProcess[str]:
        """The image's health check."""
        return subprocess.run(
            as_process("HEALTHCHECK"), env=self.environment, capture_output=True, text=True, timeout=60
        )

    def healthy(self) -> str:
        """Wait as an engine does; what the check said."""
        deadline = time.monotonic() + 60
        while (done := self.check()).returncode != 0:
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < deadline, done.stderr
        return done.stdout


def children_of(pid: int) -> list[int]:
    return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@pytest.fixture(params=["process 1", "a process"])
def container(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Container]:
    alone = request.param == "process 1"
    if alone and not may_be_alone():
        pytest.skip("no process namespace may be made here")
    running = Container(tmp_path, alone=alone)
    yield running
    if running.process.poll() is None:
        running.process.kill()
    running.process.wait(30)


def test_it_gets_healthy_serves_and_stops(container: Container, tmp_path: Path) -> None:
    assert container.healthy() == "broker 7 is ready\n"
    with Wire("127.0.0.1", container.port):
        pass
    with Wire("127.0.0.1", container.controller_port):
        pass
    said = container.log.read_text()
    assert "KAFKA_LOG_CLEANER_NO_SUCH_KEY" in said
    assert "HEAP" not in said
    assert f"cluster.id={CLUSTER_ID}" in (tmp_path / "data" / "meta.properties").read_text()
    os.kill(container.pid, signal.SIGTERM)
    assert container.process.wait(60) == 0, container.log.read_text()
    assert (tmp_path / "data" / ".kafka_cleanshutdown").exists()
    assert "Traceback" not in container.log.read_text()
    assert container.check().returncode == 5


def test_process_1_waits_for_orphans(tmp_path: Path) -> None:
    if not may_be_alone() or shutil.which("nsenter") is None:
        pytest.skip("no process namespace may be made here")
    container = Container(tmp_path, alone=True)
    try:
        container.healthy()
        broker = children_of(container.pid)
        assert len(broker) == 1
        # As a health check or `docker exec` does it: started from outside, left by its parent. It ends when told to.
        end = tmp_path / "end"
        os.mkfifo(end)
        inside = ["nsenter", "--target", str(container.pid), "--pid", "sh", "-c", 'cat "$0" &', str(end)]
        subprocess.run(inside, check=True, timeout=60, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        wait_until(lambda: len(children_of(container.pid)) == 2, "the orphan is process 1's")
        end.write_bytes(b"")
        wait_until(lambda: children_of(container.pid) == broker, "it is waited for")
        os.kill(container.pid, signal.SIGTERM)
        assert container.process.wait(60) == 0, container.log.read_text()
    finally:
        container.process.kill()
        container.process.wait(30)


def test_an_invalid_setting_exits_with_2_and_names_its_variable(tmp_path: Path) -> None:
    environment = {**clean_environment(), "KAFKA_NUM_PARTITIONS": "none", "KAFKA_LOG_DIRS": str(tmp_path)}
    done = subprocess.run(as_process("ENTRYPOINT"), env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "variable KAFKA_NUM_PARTITIONS: Invalid value none" in done.stderr
