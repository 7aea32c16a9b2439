"""`moldau registry`: what it says when it cannot serve. That it serves is shown in tests/interop/layers."""

from __future__ import annotations

import socket

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port


def test_a_port_in_use_ends_the_registry(tmp_path, capsys: pytest.CaptureFixture[str]) -> None:
    with InProcessBroker(tmp_path) as broker, socket.create_server(("127.0.0.1", 0)) as taken:
        listener = f"127.0.0.1:{taken.getsockname()[1]}"
        assert run(["registry", "-b", f"127.0.0.1:{broker.port}", "--listener", listener]) == Exit.ERROR
    assert f"the registry cannot listen on {listener}: " in capsys.readouterr().err


def test_a_bad_listener_or_an_unreachable_broker_ends_the_registry(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["registry", "--listener", "https://x"]) == Exit.USAGE
    with refusing_port() as port:
        assert run(["registry", "-b", str(port), "--timeout", "0.6"]) == Exit.TIMEOUT
    assert "no broker answers" in capsys.readouterr().err
