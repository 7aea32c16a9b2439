"""The image's entry point and health check as plain processes, with the variables of Apache Kafka's image."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.cli.in_process import run_with_files
from tests.support.deploy.deploy_files import command
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

pytestmark = pytest.mark.slow

CLUSTER_ID = "4L6g3nShT-eMCtK--X86sw"


def as_process(word: str) -> list[str]:
    """Return a command of the Dockerfile, for the environment that the tests run in."""
    program, *rest = command(word)
    assert program == "moldau"
    return [sys.executable, "-m", "moldau", *rest]


def test_it_gets_healthy_serves_and_stops(tmp_path: Path) -> None:
    port = free_port()
    controller_port = free_port()
    log = tmp_path / "broker.log"
    environment = {
        **clean_environment(),
        "KAFKA_NODE_ID": "7",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_LISTENERS": f"PLAINTEXT://0.0.0.0:{port},CONTROLLER://0.0.0.0:{controller_port}",
        "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://localhost:{port}",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": f"7@localhost:{controller_port}",
        "KAFKA_LOG_DIRS": str(tmp_path / "data"),
        "KAFKA_HEAP_OPTS": "-Xmx1G",
        "KAFKA_LOG_CLEANER_NO_SUCH_KEY": "1",
        "CLUSTER_ID": CLUSTER_ID,
        "MOLDAU_METRICS_LISTENER": f"0.0.0.0:{free_port()}",
    }

    def check() -> subprocess.CompletedProcess[str]:
        return subprocess.run(as_process("HEALTHCHECK"), env=environment, capture_output=True, text=True, timeout=60)

    with (
        log.open("wb") as output,
        subprocess.Popen(as_process("ENTRYPOINT"), env=environment, stdout=output, stderr=output) as broker,
    ):
        try:
            wait_until(lambda: broker.poll() is not None or "moldau is ready" in log.read_text())
            assert check().stdout == "broker 7 is ready\n"
            with Wire("127.0.0.1", port), Wire("127.0.0.1", controller_port):
                pass
        finally:
            broker.terminate()
    assert broker.returncode == 0
    assert "KAFKA_LOG_CLEANER_NO_SUCH_KEY" in log.read_text()
    assert "HEAP" not in log.read_text()
    assert "Traceback" not in log.read_text()
    assert f"cluster.id={CLUSTER_ID}" in (tmp_path / "data" / "meta.properties").read_text()
    assert (tmp_path / "data" / ".kafka_cleanshutdown").exists()
    assert check().returncode == 5


def test_an_invalid_setting_exits_with_2_and_names_its_variable(tmp_path: Path) -> None:
    environment = {"KAFKA_NUM_PARTITIONS": "none", "KAFKA_LOG_DIRS": str(tmp_path)}
    code, _, messages = run_with_files(command("ENTRYPOINT")[1:], environment)
    assert code == 2
    assert "KAFKA_NUM_PARTITIONS" in messages
