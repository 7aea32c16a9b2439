"""`moldau check`: what a health check learns."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port

NOT_READY = {"ready": False, "reasons": ["it is stopping"], "node_id": 1, "cluster_id": "c", "version": "1"}


@pytest.fixture
def answering() -> Iterator[Callable[[bytes], str]]:
    """Something that answers one request with given bytes; its address."""
    threads: list[threading.Thread] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def answer(said: bytes) -> str:
            def serve() -> None:
                connection, _ = listener.accept()
                with connection:
                    connection.recv(10_000)
                    connection.sendall(said)

            threads.append(threading.Thread(target=serve))
            threads[-1].start()
            return f"127.0.0.1:{listener.getsockname()[1]}"

        yield answer
        for thread in threads:
            thread.join(30)


def http(status: str, body: str) -> bytes:
    return f"HTTP/1.1 {status}\r\nContent-Type: application/json\r\n\r\n{body}".encode()


def test_a_ready_broker_passes_the_check(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with InProcessBroker(tmp_path, {"moldau.metrics.listener": "0.0.0.0:0"}) as broker:
        endpoint = broker.broker.listeners.monitoring.endpoint
        assert endpoint is not None
        assert run(["check", str(endpoint)]) == Exit.OK
        assert capsys.readouterr().out == "broker 1 is ready\n"
        assert run(["check", f"0.0.0.0:{endpoint.port}", "--output", "json"]) == Exit.OK
        assert json.loads(capsys.readouterr().out)["ready"] is True


def test_a_broker_that_is_not_ready_fails_with_the_reason(
    answering: Callable[[bytes], str], capsys: pytest.CaptureFixture[str]
) -> None:
    address = answering(http("503 Service Unavailable", json.dumps(NOT_READY)))
    assert run(["check", address]) == Exit.CHECK_FAILED
    said = capsys.readouterr()
    assert said.out == "broker 1 is not ready\n"
    assert said.err == "not ready: it is stopping\n"


@pytest.mark.parametrize("said", [b"", b"SSH-2.0\r\n", b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n<html>"])
def test_a_server_that_is_not_a_broker_fails_the_check(
    said: bytes, answering: Callable[[bytes], str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["check", answering(said)]) == Exit.TIMEOUT
    assert "no broker answers" in capsys.readouterr().err


def test_a_missing_listener_fails_the_check_with_a_hint(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("MOLDAU_METRICS_LISTENER", f"0.0.0.0:{free_port()}")
    assert run(["check"]) == Exit.TIMEOUT
    assert "moldau.metrics.listener" in capsys.readouterr().err
    assert run(["check", "nowhere"]) == Exit.USAGE
