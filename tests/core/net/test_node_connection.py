"""Responses come out whole however their bytes arrive; what is no response ends the connection."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any, cast

import pytest
import uvloop

from moldau.core.net.node_client import RequestFailure, RequestOutcome
from moldau.core.net.node_connection import SHARED_BYTES, NodeConnection
from moldau.core.protocol.codec import encoder
from moldau.core.protocol.framing import response_frame
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse

FAR = 1e12
VERSION = 1


class Transport:
    """Keeps what is written."""

    def __init__(self) -> None:
        self.written: list[bytes] = []
        self.aborted = False

    def write(self, data: bytes) -> None:
        self.written.append(data)

    def abort(self) -> None:
        self.aborted = True

    def get_extra_info(self, _name: str) -> None:
        return None


class SteppedConnection:
    """A channel on a loop that the test turns."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.closed = 0
        self.channel = NodeConnection(self.loop, "test", self._closed)
        self.transport = Transport()
        self.channel.connection_made(cast(asyncio.BaseTransport, self.transport))

    def _closed(self) -> None:
        self.closed += 1

    def ask(self, then: Callable[[RequestOutcome], None], deadline: float = FAR) -> None:
        self.channel.send_version(SaslAuthenticateRequest(b"x"), VERSION, then, deadline)

    def feed(self, data: bytes, piece: int) -> None:
        while data and not self.channel.closed:
            room = self.channel.get_buffer(-1)
            taken = data[: min(piece, len(room))]
            room[: len(taken)] = taken
            self.channel.buffer_updated(len(taken))
            data = data[len(taken) :]

    def turn(self) -> None:
        self.loop.run_until_complete(asyncio.sleep(0))


@pytest.fixture
def connection() -> Iterator[SteppedConnection]:
    made = SteppedConnection()
    yield made
    made.channel.close()
    made.loop.close()


def response(correlation_id: int, size: int) -> bytes:
    body = encoder(SaslAuthenticateResponse, VERSION)(SaslAuthenticateResponse(auth_bytes=b"a" * size))
    return response_frame(correlation_id, body, False)


SIZES = [0, 7, SHARED_BYTES, 0, SHARED_BYTES - 30, 3 * SHARED_BYTES, 3 * SHARED_BYTES, 1]


@pytest.mark.parametrize("piece", [997, 4096, SHARED_BYTES - 1, SHARED_BYTES, 10 * SHARED_BYTES])
def test_responses_come_out_whole_and_in_order(connection: SteppedConnection, piece: int) -> None:
    heard: list[Any] = []
    for _ in SIZES:
        connection.ask(heard.append)
    connection.feed(b"".join(response(at, size) for at, size in enumerate(SIZES, 1)), piece)
    assert [len(each.auth_bytes) for each in heard] == SIZES
    assert connection.channel.idle


@pytest.mark.parametrize("wrong", [b"\xff\xff\xff\xff", b"HTTP/1.1 400", response(99, 1)])
def test_an_invalid_response_closes_the_connection(connection: SteppedConnection, wrong: bytes) -> None:
    heard: list[RequestOutcome] = []
    connection.ask(heard.append)
    connection.ask(heard.append)
    connection.feed(wrong, 100)
    connection.turn()
    assert heard == [RequestFailure.LOST, RequestFailure.LOST]
    assert connection.transport.aborted
    assert connection.closed == 1


def test_a_late_response_ends_the_connection(connection: SteppedConnection) -> None:
    heard: list[RequestOutcome] = []
    connection.ask(heard.append, deadline=0)
    connection.ask(heard.append)
    connection.turn()
    connection.turn()
    assert heard == [RequestFailure.TIMED_OUT, RequestFailure.LOST]
    assert connection.transport.aborted


def test_an_unsupported_api_fails_only_its_request(connection: SteppedConnection) -> None:
    heard: list[RequestOutcome] = []
    connection.channel.send(SaslAuthenticateRequest(b"x"), heard.append, FAR)
    assert heard == []
    connection.turn()
    assert heard == [RequestFailure.UNSUPPORTED]
    assert not connection.channel.closed


def test_an_exception_in_a_callback_does_not_close_the_connection(connection: SteppedConnection) -> None:
    heard: list[RequestOutcome] = []

    def fail(_outcome: RequestOutcome) -> None:
        raise ValueError

    connection.ask(fail)
    connection.ask(heard.append)
    connection.feed(response(1, 1) + response(2, 1), 1000)
    assert len(heard) == 1


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_requests_leave_whole_and_in_order_where_the_other_node_reads_late(
    connection: SteppedConnection, new_loop: Any
) -> None:
    sizes = [10, 3_000_000, 20, 5_000_000, 30, 40]
    for size in sizes:
        connection.channel.send_version(SaslAuthenticateRequest(b"x" * size), VERSION, print, FAR)
    expected = b"".join(connection.transport.written)

    async def run() -> bytes:
        loop = asyncio.get_running_loop()
        read: asyncio.Future[bytes] = loop.create_future()
        full = asyncio.Event()

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await full.wait()
            read.set_result(await reader.readexactly(len(expected)))
            writer.close()

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        channel = NodeConnection(loop, "test", lambda: None)
        await loop.create_connection(lambda: channel, *server.sockets[0].getsockname())
        for size in sizes:
            channel.send_version(SaslAuthenticateRequest(b"x" * size), VERSION, print, loop.time() + 60)
        full.set()
        try:
            return await read
        finally:
            channel.close()
            server.close()

    loop = new_loop()
    try:
        assert loop.run_until_complete(run()) == expected
    finally:
        loop.close()


def test_requests_whose_deadline_has_passed_time_out_on_uvloop() -> None:
    async def run() -> list[RequestOutcome]:
        loop = asyncio.get_running_loop()
        outcomes: asyncio.Queue[RequestOutcome] = asyncio.Queue()
        channel = NodeConnection(loop, "test", lambda: None)
        channel.connection_made(cast(asyncio.BaseTransport, Transport()))
        for _ in range(2):
            channel.send_version(SaslAuthenticateRequest(b"x"), VERSION, outcomes.put_nowait, loop.time() - 1)
        return [await outcomes.get() for _ in range(2)]

    assert uvloop.run(run()) == [RequestFailure.TIMED_OUT] * 2
