"""What goes into an outbox under TLS comes out decrypted, in order, however it is cut; slices are let go of once."""

from __future__ import annotations

import asyncio
import os
import random
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.core.net.receive_buffers import MemoryBudget
from moldau.core.net.tls_send_queue import PIECE_BYTES, TlsBuffers, TlsSendQueue
from moldau.core.net.tls_transport import TlsTransport
from tests.core.net.test_send_queue import Held, Piece
from tests.support.scale import seed_range
from tests.support.security.tls import client_context, server_context
from tests.support.waiting import async_wait_until


class Deaf(asyncio.BufferedProtocol):
    """Hears nothing: these tests are about the way out."""

    def get_buffer(self, sizehint: int) -> memoryview:
        return memoryview(bytearray(100))


class Ends:
    """An outbox on one end of a connection under TLS, and the other end to read from."""

    def __init__(self) -> None:
        near, far = socket.socketpair()
        for end in (near, far):
            end.setblocking(False)
        self.far = client_context().wrap_socket(far, do_handshake_on_connect=False)
        self.transport = TlsTransport(asyncio.get_running_loop(), near, server_context(), Deaf(), TlsBuffers())
        self.cold = Held()
        self.budget = MemoryBudget(1 << 20)
        self.events: list[str] = []
        self.outbox = TlsSendQueue(
            encryptor=self.transport,
            loop=asyncio.get_running_loop(),
            descriptor=near.fileno(),
            cold_reads=self.cold,
            budget=self.budget,
            on_drained=lambda: self.events.append("drained"),
            on_broken=lambda: self.events.append("broken"),
        )

    async def secured(self) -> None:
        """Have both ends shake hands."""
        self.transport.begin(lambda _secured: None)
        while not self.transport.secured:
            try:
                self.far.do_handshake()
            except ssl.SSLWantReadError:
                pass
            await asyncio.sleep(0)

    async def read(self, size: int) -> bytes:
        got = bytearray()
        while len(got) < size:
            try:
                got += self.far.recv(min(size - len(got), 1 << 16))
            except ssl.SSLWantReadError:
                await asyncio.sleep(0)
        return bytes(got)

    def close(self) -> None:
        self.outbox.close()
        self.transport.abort()
        self.far.close()


def run(body: Callable[[Ends], Any]) -> None:
    async def main() -> None:
        ends = Ends()
        try:
            await asyncio.wait_for(ends.secured(), 60)
            await asyncio.wait_for(body(ends), 60)
            ends.outbox.close()
            assert (ends.budget.used, ends.outbox.waiting_bytes) == (0, 0)
        finally:
            ends.close()

    asyncio.run(main())


@pytest.fixture
def content(tmp_path: Path) -> Iterator[tuple[int, bytes]]:
    data = os.urandom(3 << 20)
    path = tmp_path / "segment"
    path.write_bytes(data)
    handle = os.open(path, os.O_RDONLY)
    yield handle, data
    os.close(handle)


def test_a_small_answer_leaves_at_once() -> None:
    async def body(ends: Ends) -> None:
        ends.outbox.write(b"answer")
        assert not ends.outbox.waiting
        assert await ends.read(6) == b"answer"

    run(body)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("tls_queue_seeds", test=1, prove=50))
def test_any_answers_arrive_as_they_were(content: tuple[int, bytes], seed: int) -> None:
    """More than the socket takes, in bytes and slices of all lengths, while the reader comes and goes."""
    handle, data = content
    dice = random.Random(seed)

    async def body(ends: Ends) -> None:
        expected = bytearray()
        slices = []
        for _ in range(30):
            chunks: list[Any] = []
            for _ in range(dice.randint(1, 4)):
                length = dice.choice([1, 100, 16384, PIECE_BYTES, PIECE_BYTES + 1, 700_000])
                at = dice.randint(0, len(data) - length)
                expected += data[at : at + length]
                if dice.random() < 0.5:
                    chunks.append(data[at : at + length])
                else:
                    slices.append(Piece(handle, at, length))
                    chunks.append(slices[-1])
            if len(chunks) == 1 and isinstance(chunks[0], bytes):
                ends.outbox.write(chunks[0])
            else:
                ends.outbox.write_chunks(chunks)
            if dice.random() < 0.3:
                size = dice.randint(0, len(expected))
                assert await ends.read(size) == expected[:size]
                del expected[:size]
        assert await ends.read(len(expected)) == expected
        await async_wait_until(lambda: not ends.outbox.waiting)
        assert [each.released for each in slices] == [1] * len(slices)
        assert "broken" not in ends.events

    run(body)


def test_bytes_held_for_a_slow_reader_count_against_the_budget(content: tuple[int, bytes]) -> None:
    handle, data = content

    async def body(ends: Ends) -> None:
        piece = Piece(handle, 0, len(data))
        ends.outbox.write_chunks([piece])
        assert ends.outbox.waiting
        assert ends.budget.used == ends.outbox.waiting_bytes == PIECE_BYTES
        ends.outbox.close()
        assert piece.released == 1

    run(body)


def test_a_slice_that_must_be_proven_waits_for_the_disk(content: tuple[int, bytes]) -> None:
    handle, data = content

    async def body(ends: Ends) -> None:
        piece = Piece(handle, 10, 5000)
        piece.unverified = object()
        ends.outbox.write_chunks([b"head", piece])
        assert await ends.read(4) == b"head"
        ends.cold.run()
        assert await ends.read(5000) == data[10:5010]

    run(body)


def test_a_closed_peer_drains_the_queue_and_releases_its_slice(content: tuple[int, bytes]) -> None:
    handle, _ = content

    async def body(ends: Ends) -> None:
        ends.far.close()
        piece = Piece(handle, 0, 1 << 20)
        ends.outbox.write_chunks([piece])
        await async_wait_until(lambda: ends.events)
        assert ends.events == ["drained"]
        assert piece.released == 1

    run(body)
