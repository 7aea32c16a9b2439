"""Links to real listeners: versions, logins, and each way to fail."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import uvloop

from moldau.core.base.errors import ConfigError
from moldau.core.net.network_client import IDLE_MS, NetworkClient, NodeLogin
from moldau.core.net.node_client import NodeAddress, RequestFailure, RequestOutcome
from moldau.core.protocol.messages.metadata import MetadataRequest
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.security.certificates import Site
from tests.support.security.sasl_logins import SETTINGS as SASL

PLAINTEXT = NodeLogin()
LONG_MS = 30_000


def ask(
    address: NodeAddress, login: NodeLogin = PLAINTEXT, *, requests: int = 1, timeout_ms: int = LONG_MS
) -> list[Any]:
    """What becomes of requests that are sent at once, in the order of their outcomes."""

    async def run() -> list[Any]:
        loop = asyncio.get_running_loop()
        links = NetworkClient(loop, "test", lambda _listener: login)
        outcomes: asyncio.Queue[RequestOutcome] = asyncio.Queue()
        for _ in range(requests):
            links.send(address, MetadataRequest(topics=[]), outcomes.put_nowait, timeout_ms)
        assert outcomes.empty()
        heard = [await outcomes.get() for _ in range(requests)]
        links.close()
        await asyncio.sleep(0)
        return heard

    return uvloop.run(run())


def test_requests_to_a_broker_get_responses(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        answers = ask(NodeAddress("127.0.0.1", broker.port, "PLAINTEXT"), requests=3)
        assert [answer.controller_id for answer in answers] == [1, 1, 1]
        assert broker.errors == []


def test_links_that_nobody_uses_any_more_are_dropped(tmp_path: Path) -> None:
    async def run(address: NodeAddress, gone: NodeAddress) -> None:
        links = NetworkClient(asyncio.get_running_loop(), "test", lambda _listener: PLAINTEXT)
        outcomes: asyncio.Queue[RequestOutcome] = asyncio.Queue()

        async def use(to: NodeAddress) -> None:
            links.send(to, MetadataRequest(topics=[]), outcomes.put_nowait, LONG_MS)
            await outcomes.get()

        await use(gone)
        for now_ms in range(0, 3 * IDLE_MS, IDLE_MS):
            await use(address)
            links.tick(now_ms)
            links.tick(now_ms + 1)
        assert [to for to, _purpose in links._links] == list(links._reaches) == [address]
        links.close()
        await asyncio.sleep(0)

    with InProcessBroker(tmp_path) as broker:
        asyncio.run(
            run(NodeAddress("127.0.0.1", broker.port, "PLAINTEXT"), NodeAddress("127.0.0.1", free_port(), "PLAINTEXT"))
        )
        assert broker.errors == []


def test_requests_to_a_closed_port_fail_as_refused() -> None:
    assert ask(NodeAddress("127.0.0.1", free_port(), "PLAINTEXT"), requests=2) == [RequestFailure.REFUSED] * 2


def test_a_request_to_a_silent_listener_times_out() -> None:
    # Nothing is accepted: a connection that arrives as the request times out would be left open.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert ask(NodeAddress(*silent.getsockname(), "PLAINTEXT"), timeout_ms=20) == [RequestFailure.TIMED_OUT]


def test_a_request_to_a_listener_that_hangs_up_is_lost() -> None:
    def hang_up(listener: socket.socket) -> None:
        with listener.accept()[0] as accepted:
            accepted.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(LONG_MS / 1000)
        pool.submit(hang_up, listener)
        assert ask(NodeAddress(*listener.getsockname(), "PLAINTEXT")) == [RequestFailure.LOST]


@pytest.mark.parametrize(
    ("login", "gets_in"),
    [
        (NodeLogin(None, "PLAIN", "alice", "secret"), True),
        (NodeLogin(None, "PLAIN", "alice", "wrong"), False),
        (NodeLogin(None, "SCRAM-SHA-256", "alice", "secret"), False),
        (PLAINTEXT, False),
    ],
)
def test_a_sasl_listener_needs_the_right_login(tmp_path: Path, login: NodeLogin, gets_in: bool) -> None:
    with InProcessBroker(tmp_path, SASL) as broker:
        (outcome,) = ask(NodeAddress("127.0.0.1", broker.port, "SASL_PLAINTEXT"), login)
    if gets_in:
        assert outcome.controller_id == 1
    else:
        assert outcome in (RequestFailure.LOGIN, RequestFailure.LOST)


def test_a_failed_scram_login_says_that_the_other_node_may_be_outdated(tmp_path: Path, caplog) -> None:
    with InProcessBroker(tmp_path, {**SASL, "sasl.enabled.mechanisms": "SCRAM-SHA-256"}) as broker:
        ask(NodeAddress("127.0.0.1", broker.port, "SASL_PLAINTEXT"), NodeLogin(None, "SCRAM-SHA-256", "new", "secret"))
    assert "Restart this node with its earlier login" in caplog.text


def test_a_tls_listener_needs_a_trusted_certificate(tmp_path: Path) -> None:
    site = Site(tmp_path / "site")
    with InProcessBroker(tmp_path / "data", site.settings()) as broker:
        address = NodeAddress("127.0.0.1", broker.port, "SSL")
        trusting = NodeLogin(lambda: ssl.create_default_context(cafile=site.ca))
        assert ask(address, trusting)[0].controller_id == 1
        assert ask(address, NodeLogin(ssl.create_default_context)) == [RequestFailure.LOGIN]


def test_a_link_that_cannot_be_secured_is_tried_again() -> None:
    """The files of its certificates may just be replaced."""

    def unreadable() -> ssl.SSLContext:
        raise ConfigError("client.pem: No such file or directory")

    assert ask(NodeAddress("127.0.0.1", free_port(), "SSL"), NodeLogin(unreadable)) == [RequestFailure.LOGIN]


def test_a_request_to_an_invalid_host_name_is_lost() -> None:
    assert ask(NodeAddress("x" * 64, 9092, "PLAINTEXT")) == [RequestFailure.LOST]


def test_a_login_shows_no_password() -> None:
    assert "secret" not in repr(NodeLogin(None, "PLAIN", "alice", "secret"))


def test_requests_without_time_left_fail() -> None:
    outcomes = ask(NodeAddress("127.0.0.1", free_port(), "PLAINTEXT"), requests=2, timeout_ms=0)
    assert [type(outcome) for outcome in outcomes] == [RequestFailure] * 2


def test_a_busy_connection_logs_in_again_and_keeps_the_order(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("moldau.core.net.network_client.RENEW_AT", 0)
    threads: list[int] = []

    def password() -> str:
        threads.append(threading.get_ident())
        return "secret"

    async def run(address: NodeAddress) -> list[tuple[int, int]]:
        login = NodeLogin(None, "PLAIN", "alice", token=password)
        links = NetworkClient(asyncio.get_running_loop(), "test", lambda _listener: login)
        outcomes: asyncio.Queue[tuple[int, RequestOutcome]] = asyncio.Queue()

        def send(number: int) -> None:
            def then(outcome: RequestOutcome) -> None:
                outcomes.put_nowait((number, outcome))
                if number == 0:
                    send(2)  # request 1 is still in flight

            links.send(address, MetadataRequest(topics=[]), then, LONG_MS)

        send(0)
        send(1)
        heard = [await outcomes.get() for _ in range(3)]
        links.close()
        await asyncio.sleep(0)
        return [(number, outcome.controller_id) for number, outcome in heard]

    with InProcessBroker(tmp_path, {**SASL, "connections.max.reauth.ms": "600000"}) as broker:
        assert uvloop.run(run(NodeAddress("127.0.0.1", broker.port, "SASL_PLAINTEXT"))) == [(0, 1), (1, 1), (2, 1)]
    assert len(threads) == 2
    assert threading.get_ident() not in threads
