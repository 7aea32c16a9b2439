"""What is said and refused at the start; the process itself: tests/console/test_browser.py."""

from __future__ import annotations

import socket

import pytest

from moldau.client.config import Connection
from moldau.client.net.user_logins import LoginTarget
from moldau.console.run import run, startup_notice
from moldau.console.site import ConsoleOptions
from moldau.core.base.errors import ConfigError
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port


def test_a_cluster_without_logins_is_not_for_other_machines(broker: InProcessBroker) -> None:
    target = LoginTarget("here", Connection.build(f"127.0.0.1:{broker.port}", ""))
    assert startup_notice(target, ConsoleOptions()) == ""
    with pytest.raises(ConfigError, match="anyone who reaches the console"):
        startup_notice(target, ConsoleOptions(login_always=True))


def test_a_cluster_that_is_away_does_not_stop_the_start() -> None:
    with refusing_port() as port:
        said = startup_notice(LoginTarget("here", Connection.build(f"127.0.0.1:{port}", "")), ConsoleOptions())
    assert "will try again" in said


def test_a_port_in_use_is_a_config_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ConfigError, match="cannot listen"):
        run([], "127.0.0.1", taken.getsockname()[1], ConsoleOptions(), print)
