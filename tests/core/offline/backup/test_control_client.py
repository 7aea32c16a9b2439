"""Finding the broker that has a directory."""

from __future__ import annotations

import socket
from pathlib import Path

from moldau.core.log.file_names import CONTROL_FILE
from moldau.core.offline.backup.control_client import connect_to_broker
from tests.support.brokers.control_socket import controlled


def test_the_directory_with_a_running_broker_is_found(tmp_path: Path) -> None:
    with controlled(tmp_path / "data"):
        found = connect_to_broker([str(tmp_path), str(tmp_path / "data")])
        assert found is not None
        assert found.ask("state")["directories"][0]["path"] == str(tmp_path / "data")
        found.close()


def test_a_stale_socket_file_is_not_taken_for_a_broker(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(tmp_path / CONTROL_FILE))
    assert connect_to_broker([str(tmp_path)]) is None
