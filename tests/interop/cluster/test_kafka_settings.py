"""The files that come with Apache Kafka start nodes: one that is both, or a controller and a broker."""

from __future__ import annotations

import socket
import sys
from pathlib import Path

from tests.support.brokers.cluster import CLUSTER_ID
from tests.support.brokers.kafka_properties import BROKER, CONTROLLER, SERVER, properties
from tests.support.brokers.ports import free_port
from tests.support.brokers.serve_on_thread import ServeOnThread
from tests.support.wire import simple_requests
from tests.support.wire.connection import Wire


class FromFile(ServeOnThread):
    """Started with nothing but a file: its port and its directory stand in there."""

    def __init__(self, directory: Path, settings: dict[str, str], controller_port: int) -> None:
        super().__init__(directory)
        directory.mkdir(exist_ok=True)
        self.file = directory / "server.properties"
        own = {key: self._moved(text, controller_port) for key, text in settings.items()}
        self.file.write_text(properties({**own, "log.dirs": str(self.data_dir)}))

    def _moved(self, text: str, controller_port: int) -> str:
        return text.replace(":9092", f":{self.port}").replace(":9093", f":{controller_port}")

    def command(self) -> list[str]:
        return [sys.executable, "-m", "moldau", "serve", "-c", str(self.file)]


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_kafkas_server_properties_start_a_node(tmp_path: Path) -> None:
    controller_port = free_port()
    with FromFile(tmp_path, SERVER, controller_port) as node:
        with Wire(node.host, node.port) as wire:
            assert simple_requests.new_topic(wire)
        assert listens(controller_port)


def test_kafkas_files_of_a_controller_and_a_broker_start_a_cluster(tmp_path: Path) -> None:
    controller_port = free_port()
    same = {"moldau.cluster.id": CLUSTER_ID}
    controller = FromFile(tmp_path / "controller", {**CONTROLLER, **same}, controller_port)
    broker = FromFile(tmp_path / "broker", {**BROKER, **same}, controller_port)
    with controller, broker, Wire(broker.host, broker.port) as wire:
        assert simple_requests.new_topic(wire)
