"""A transport under TLS against OpenSSL's own client: bytes, pauses, goodbyes, and peers who do not speak TLS."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

import pytest
import uvloop

from moldau.core.net.tls_send_queue import TlsBuffers
from moldau.core.net.tls_transport import (
    BULK_BYTES,
    CLIENT_DISCONNECTED,
    INPUT_BYTES,
    RECEIVE_THRESHOLD_BYTES,
    RECORD_BYTES,
    TlsAcceptor,
    TlsTransport,
)
from tests.support.scale import seed_range
from tests.support.security.tls import client_context, server_context
from tests.support.waiting import async_wait_until

ROOM = 40_000


class Ear(asyncio.BufferedProtocol):
    """Keeps what it hears."""

    def __init__(self) -> None:
        self.room = bytearray(ROOM)
        self.heard = bytearray()
        self.events: list[str] = []
        self.transport: TlsTransport
        self.pause_at = -1
        self.owed = 0

    def missing(self) -> int:
        return self.owed - len(self.heard)

    def get_buffer(self, sizehint: int) -> memoryview:
        return memoryview(self.room)

    def buffer_updated(self, nbytes: int) -> None:
        self.heard += self.room[:nbytes]
        if 0 <= self.pause_at <= len(self.heard):
            self.pause_at = -1
            self.transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.events.append("lost")


def run(loop: str, body: Callable[[Ear, socket.socket], Coroutine[Any, Any, None]]) -> None:
    """`body` has the protocol of a connection that a listener took, and the client's plain socket."""

    async def main() -> None:
        ear = Ear()

        def take(accepted: socket.socket) -> None:
            transport = TlsTransport(
                loop=asyncio.get_running_loop(),
                connection=accepted,
                context=server_context(),
                protocol=ear,
                scratch=TlsBuffers(),
                missing=ear.missing,
            )
            if transport.get_extra_info("peername") != own:  # another test's client, whose server had this port
                accepted.close()
                return
            ear.transport = transport
            ear.transport.begin(lambda problem: ear.events.append(problem or "secured"))

        server = await asyncio.get_running_loop().create_server(lambda: TlsAcceptor(take), "127.0.0.1", 0)
        far = socket.create_connection(server.sockets[0].getsockname())
        own = far.getsockname()
        try:
            await asyncio.wait_for(body(ear, far), 60)
        finally:
            far.close()
            server.close()
            await async_wait_until(lambda: "lost" in ear.events)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop if loop == "uvloop" else None) as runner:
        runner.run(main())


async def secured(far: socket.socket) -> ssl.SSLSocket:
    """The client's end after the handshake, which takes a thread: both ends live in this process."""
    return await asyncio.to_thread(client_context().wrap_socket, far)


@pytest.fixture(params=["uvloop", "asyncio"])
def loop(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def test_bytes_arrive_whole_though_the_reader_pauses(loop: str) -> None:
    sent = os.urandom(1_000_000)

    async def body(ear: Ear, far: socket.socket) -> None:
        client = await secured(far)
        ear.pause_at = 100_000
        sending = asyncio.ensure_future(asyncio.to_thread(client.sendall, sent))
        await async_wait_until(lambda: len(ear.heard) >= 100_000)
        heard = len(ear.heard)
        for _ in range(10):
            await asyncio.sleep(0)
        assert len(ear.heard) == heard
        ear.transport.resume_reading()
        await sending
        await async_wait_until(lambda: len(ear.heard) == len(sent))
        assert ear.heard == sent
        assert ear.events == ["secured"]
        client.close()

    run(loop, body)


async def encrypted(far: socket.socket, records: list[bytes]) -> bytes:
    """Do the handshake, and return the encrypted records, so that the caller can send them in any pieces."""
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    client = client_context().wrap_bio(incoming, outgoing)
    far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while not client.version():
        try:
            client.do_handshake()
        except ssl.SSLWantReadError:
            far.sendall(outgoing.read())
            incoming.write(await asyncio.to_thread(far.recv, ROOM))
    for record in records:
        client.write(record)
    return outgoing.read()


@pytest.mark.parametrize("seed", seed_range("tls_record_seeds", test=3, prove=300))
def test_records_and_buffers_of_any_size_give_the_same_bytes_in_bounded_memory(seed: int) -> None:
    random = Random(seed)
    records = [random.randbytes(random.choice([1, 1024, 9000, RECORD_BYTES, 100_000])) for _ in range(100)]
    buffered: list[int] = []

    async def body(ear: Ear, far: socket.socket) -> None:
        def get_buffer(sizehint: int) -> memoryview:
            scratch = ear.transport.scratch.received
            scratch[:] = bytes(len(scratch))  # as another connection would
            buffered.append(ear.transport._incoming.pending)
            return memoryview(ear.room)[: random.choice([1, 4096, RECORD_BYTES, ROOM, 1_000_000])]

        ear.room, ear.get_buffer = bytearray(1_000_000), get_buffer  # type: ignore[method-assign]
        await asyncio.to_thread(far.sendall, await encrypted(far, records))
        far.shutdown(socket.SHUT_WR)
        await async_wait_until(lambda: "lost" in ear.events)
        assert ear.heard == b"".join(records)
        assert 0 < max(buffered) <= INPUT_BYTES

    run("uvloop", body)


def test_the_low_water_mark_leaves_out_a_record_that_has_almost_arrived(loop: str) -> None:
    async def body(ear: Ear, far: socket.socket) -> None:
        ear.owed = BULK_BYTES + RECORD_BYTES + 200_000
        sent = await encrypted(far, [bytes(BULK_BYTES), bytes(RECORD_BYTES)])
        far.sendall(sent[:-1])
        await async_wait_until(lambda: ear.heard)
        assert ear.transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 200_000

    run(loop, body)


def test_the_low_water_mark_is_raised_for_a_large_request_and_reset_at_its_end(loop: str) -> None:
    size = 1_000_000

    async def body(ear: Ear, far: socket.socket) -> None:
        client = await secured(far)
        ear.owed = size
        client.sendall(bytes(BULK_BYTES))
        await async_wait_until(lambda: len(ear.heard) == BULK_BYTES)
        lowest = ear.transport.get_extra_info("socket").getsockopt
        assert lowest(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == RECEIVE_THRESHOLD_BYTES
        await asyncio.to_thread(client.sendall, bytes(size - BULK_BYTES))
        await async_wait_until(lambda: len(ear.heard) == size)
        assert lowest(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 1
        client.sendall(b"next")
        await async_wait_until(lambda: len(ear.heard) == size + 4)
        client.close()

    run(loop, body)


def test_a_large_request_that_is_sent_slowly_is_delivered(loop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.core.net.tls_transport.POLL_SECONDS", 0.01)

    async def body(ear: Ear, far: socket.socket) -> None:
        client = await secured(far)
        ear.owed = 1_000_000
        for heard in (BULK_BYTES, BULK_BYTES + 1, BULK_BYTES + 2):
            client.sendall(bytes(heard - len(ear.heard)))
            await async_wait_until(lambda heard=heard: len(ear.heard) == heard)  # type: ignore[misc]
        client.close()  # and the end is heard at once, however little came before it

    run(loop, body)


def test_close_sends_close_notify(loop: str) -> None:
    async def body(ear: Ear, far: socket.socket) -> None:
        client = await secured(far)
        client.suppress_ragged_eofs = False  # an end without close_notify would raise
        await async_wait_until(lambda: ear.transport.secured)
        ear.transport.close()
        assert await asyncio.to_thread(client.recv, 1) == b""
        client.close()

    run(loop, body)


@pytest.mark.parametrize(
    "noise", [b"GET / HTTP/1.0\r\n\r\n", b"\0\0\0\x0b\0\x12\0\0\0\0\0\0\0\0", b"\x16\x03\x01\x02\x00\x01"]
)
def test_a_client_without_tls_is_disconnected(loop: str, noise: bytes) -> None:
    async def body(ear: Ear, far: socket.socket) -> None:
        far.sendall(noise)
        far.shutdown(socket.SHUT_WR)
        await async_wait_until(lambda: "lost" in ear.events)
        assert ear.events in (["the client does not use TLS", "lost"], [CLIENT_DISCONNECTED, "lost"])
        assert not ear.heard

    run(loop, body)


def test_data_sent_during_a_paused_handshake_arrives_after_the_resume(loop: str) -> None:
    async def body(ear: Ear, far: socket.socket) -> None:
        await async_wait_until(lambda: hasattr(ear, "transport"))
        ear.transport.pause_reading()
        client = await secured(far)
        client.sendall(b"early")
        turns = 0
        ear.get_buffer = lambda sizehint: pytest.fail("it was read from")  # type: ignore[method-assign]
        while turns < 50:
            turns += 1
            await asyncio.sleep(0)
        del ear.get_buffer
        ear.transport.resume_reading()
        await async_wait_until(lambda: ear.heard == b"early")
        client.close()

    run(loop, body)


def test_a_connection_that_waits_for_admission_starts_no_handshake(loop: str) -> None:
    """A listener that takes so many connections a second must not pay for the others' handshakes."""

    async def main() -> None:
        ear = Ear()

        def take(accepted: socket.socket) -> None:
            ear.transport = TlsTransport(asyncio.get_running_loop(), accepted, server_context(), ear, TlsBuffers())
            ear.transport.pause_reading()
            ear.transport.begin(lambda problem: ear.events.append(problem or "secured"))

        server = await asyncio.get_running_loop().create_server(lambda: TlsAcceptor(take), "127.0.0.1", 0)
        with socket.create_connection(server.sockets[0].getsockname()) as far:
            client = asyncio.ensure_future(secured(far))
            await async_wait_until(lambda: hasattr(ear, "transport"))
            for _ in range(50):
                await asyncio.sleep(0)
            assert not client.done()
            assert ear.transport.tls.version() is None
            ear.transport.resume_reading()
            (await asyncio.wait_for(client, 60)).close()
            await asyncio.wait_for(async_wait_until(lambda: "lost" in ear.events), 60)
        server.close()
        assert ear.events == ["secured", "lost"]

    with asyncio.Runner(loop_factory=uvloop.new_event_loop if loop == "uvloop" else None) as runner:
        runner.run(main())


@pytest.mark.slow
def test_records_of_one_byte_arrive_too(loop: str) -> None:
    async def body(ear: Ear, far: socket.socket) -> None:
        client = await secured(far)
        sent = os.urandom(40_000)

        def send() -> None:
            for byte in sent:
                client.send(bytes([byte]))

        await asyncio.to_thread(send)
        await async_wait_until(lambda: len(ear.heard) == len(sent))
        assert ear.heard == sent
        client.close()

    run(loop, body)


def test_a_failure_to_identify_the_client_lets_no_data_through(loop: str) -> None:
    """Whatever goes wrong where it is found out who comes: nobody gets in by it."""

    async def main() -> None:
        ear = Ear()

        def fail(_problem: str) -> None:
            raise RuntimeError("who is it?")

        def take(accepted: socket.socket) -> None:
            ear.transport = TlsTransport(asyncio.get_running_loop(), accepted, server_context(), ear, TlsBuffers())
            ear.transport.begin(fail)

        server = await asyncio.get_running_loop().create_server(lambda: TlsAcceptor(take), "127.0.0.1", 0)
        asyncio.get_running_loop().set_exception_handler(lambda _loop, _context: None)
        with socket.create_connection(server.sockets[0].getsockname()) as far:
            client = await secured(far)
            client.sendall(b"let me in")
            await asyncio.wait_for(async_wait_until(lambda: "lost" in ear.events), 60)
            client.close()
        server.close()
        assert not ear.heard

    with asyncio.Runner(loop_factory=uvloop.new_event_loop if loop == "uvloop" else None) as runner:
        runner.run(main())


def test_a_paused_reader_learns_of_the_end_only_when_it_resumes(loop: str) -> None:
    async def body(ear: Ear, far: socket.socket) -> None:
        with await secured(far) as client:
            ear.pause_at = 1
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.sendall(b"last requests")
            client.setblocking(False)
            with pytest.raises(ssl.SSLWantReadError):
                client.unwrap()
            await async_wait_until(lambda: ear.heard == b"last requests")
            was_closing = ear.transport.is_closing()
            ear.transport.resume_reading()
            await async_wait_until(lambda: "lost" in ear.events)
        assert not was_closing

    run(loop, body)
