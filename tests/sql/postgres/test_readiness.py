"""The PostgreSQL port is ready once it knows how the cluster's users log in."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.net.http_client import HttpClient, HttpFailure
from moldau.sql.postgres.readiness import NO_LOGINS, UNREACHED, why_not_ready
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("needs_password", "has_certificate", "reason"),
    [(False, False, ""), (True, True, ""), (True, False, NO_LOGINS), (ConfigError("no SASL"), True, NO_LOGINS)],
)
def test_a_port_that_would_reject_every_login_is_not_ready(
    needs_password: object, has_certificate: bool, reason: str
) -> None:
    backend = Mock(**{"needs_password.side_effect": [needs_password]})
    assert why_not_ready(backend, has_certificate=has_certificate) == reason


def test_the_command_is_ready_once_its_cluster_has_started(tmp_path: Path) -> None:
    http = free_port()
    broker = ThreadedBroker(tmp_path)

    def readiness() -> tuple[int, Any] | None:
        with closing(HttpClient("127.0.0.1", http, timeout_s=30, response_max=1000)) as client:
            try:
                response = client.request("GET", "/readyz", None, {})
            except HttpFailure:
                return None
        return response.status, json.loads(response.body)["reasons"]

    command = [sys.executable, "-m", "moldau", "sql", "--listen=0", f"--readiness={http}", "-b", broker.bootstrap]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            assert wait_until(readiness) == (503, [UNREACHED])
            with broker:
                assert readiness() == (200, [])
            process.terminate()
            assert process.wait(60) == 0
        finally:
            process.kill()
