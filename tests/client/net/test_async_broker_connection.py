"""A connection on the event loop: against a broker, and against ends that misbehave."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import uvloop

from moldau.client.errors import LoginFailed, Unreachable, UnsupportedApi
from moldau.client.net.async_broker_connection import AsyncBrokerConnection
from moldau.core.base.errors import CorruptData, KafkaError
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.certificates import OURS, authority, issued

VERSIONS = bytes.fromhex("00000010 00000001 0000 00000001 0003 0000 000d")


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_many_requests_are_under_way_at_once(tmp_path: Path, run: Callable[[Any], None]) -> None:
    async def case(port: int) -> None:
        link = await AsyncBrokerConnection.open(("127.0.0.1", port), {}, 30)
        answers = [link.ask(MetadataRequest([]), MetadataResponse) for _ in range(50)]
        assert {answer.brokers[0].port for answer in await asyncio.gather(*answers)} == {port}
        link.close()
        with pytest.raises(Unreachable):
            await link.ask(MetadataRequest([]), MetadataResponse)

    with InProcessBroker(tmp_path) as broker:
        run(case(broker.port))


def test_a_login_works_over_tls_and_needs_a_trusted_certificate(tmp_path: Path) -> None:
    keys = tmp_path / "keys.pem"
    trusted = tmp_path / "trusted.pem"
    certificate = issued("broker", "127.0.0.1")
    keys.write_bytes(certificate.key + certificate.certificate)
    trusted.write_bytes(authority(OURS).certificate)
    settings = {
        "listeners": "SASL_SSL://127.0.0.1:0",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(keys),
        "sasl.enabled.mechanisms": "PLAIN",
        "connection.failed.authentication.delay.ms": "0",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": 'PlainLoginModule required user_alice="secret";',
    }
    login = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "alice",
        "sasl.password": "secret",
        "ssl.ca.location": str(trusted),
    }

    async def case(port: int) -> None:
        address = "127.0.0.1", port
        link = await AsyncBrokerConnection.open(address, login, 30)
        assert (await link.ask(MetadataRequest([]), MetadataResponse)).brokers
        link.close()
        with pytest.raises(KafkaError):
            await AsyncBrokerConnection.open(address, {**login, "sasl.password": "wrong"}, 30)
        with pytest.raises(LoginFailed, match="SCRAM-SHA-256 is not enabled"):
            await AsyncBrokerConnection.open(address, {**login, "sasl.mechanism": "SCRAM-SHA-256"}, 30)
        trusted.write_bytes(authority("somebody else").certificate)
        with pytest.raises(LoginFailed, match="TLS with"):
            await AsyncBrokerConnection.open(address, login, 30)

    with InProcessBroker(tmp_path / "data", settings) as broker:
        asyncio.run(case(broker.port))


async def _served(answers: list[bytes], case: Callable[[int], Awaitable[None]]) -> None:
    """A server that gives each request the next of `answers`, then says nothing. Without any it closes."""

    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            for answer in answers:
                await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
                writer.write(answer[:7])  # in two pieces
                await writer.drain()
                writer.write(answer[7:])
            if answers:
                await reader.read()  # until the other end has enough
        except ConnectionError:
            pass
        writer.close()
        ended.set()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        await case(server.sockets[0].getsockname()[1])
        await ended.wait()


def test_a_misbehaving_server_raises_the_matching_error() -> None:
    async def closes(port: int) -> None:
        with pytest.raises(Unreachable, match="closed the connection"):
            await AsyncBrokerConnection.open(("127.0.0.1", port), {}, 30)

    async def lacks_an_api(port: int) -> None:
        link = await AsyncBrokerConnection.open(("127.0.0.1", port), {}, 30)
        with pytest.raises(UnsupportedApi, match="does not support ApiVersions"):
            link.ask(ApiVersionsRequest(), ApiVersionsResponse)
        link.close()

    async def lies(port: int) -> None:
        with pytest.raises(CorruptData):
            await AsyncBrokerConnection.open(("127.0.0.1", port), {}, 30)

    async def is_silent(port: int) -> None:
        link = await AsyncBrokerConnection.open(("127.0.0.1", port), {}, 30)
        link._timeout_s = 0.01
        with pytest.raises(Unreachable, match="in time"):
            await link.ask(MetadataRequest([]), MetadataResponse)

    asyncio.run(_served([], closes))
    asyncio.run(_served([VERSIONS], lacks_an_api))
    asyncio.run(_served([VERSIONS[:4] + b"\0\0\0\7" + VERSIONS[8:]], lies))
    asyncio.run(_served([VERSIONS], is_silent))


def test_a_closed_port_raises_unreachable() -> None:
    with pytest.raises(Unreachable, match=r"no broker answers at 127\.0\.0\.1:1"):
        asyncio.run(AsyncBrokerConnection.open(("127.0.0.1", 1), {}, 30))


def test_an_expired_timer_does_not_break_a_connection_on_uvloop(tmp_path: Path) -> None:
    async def case(port: int) -> None:
        link = await AsyncBrokerConnection.open(("127.0.0.1", port), {}, 30)
        link._set_timer(0)  # for this uvloop gives a Handle, not a TimerHandle
        assert (await link.ask(MetadataRequest([]), MetadataResponse)).brokers
        link.close()

    with InProcessBroker(tmp_path) as broker:
        uvloop.run(case(broker.port))
