"""TLS that is almost right: hellos and records with something wrong in them, and clients that stumble on their way.

Pure but for `stumble`, which has a connection: all randomness comes from the `Random` that is given.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from random import Random

from tests.support.fuzzing.request_mutation import cut, flip_bits, insert, noise, remove, repeat

MUTATIONS = (flip_bits, flip_bits, insert, remove, repeat, cut, noise)
TYPES = (20, 21, 22, 23, 24, 0, 255)  # change cipher spec, alert, handshake, data, heartbeat, and none
ANSWER_BYTES = 65536


def hello(context: ssl.SSLContext) -> bytes:
    """The first bytes of a client."""
    out = ssl.MemoryBIO()
    try:
        context.wrap_bio(ssl.MemoryBIO(), out, server_hostname="localhost").do_handshake()
    except ssl.SSLWantReadError:
        pass
    return out.read()


def shots(contexts: list[ssl.SSLContext], random: Random) -> Iterator[bytes]:
    """Endless bytes to send on a connection of their own: a hello, most often a broken one, and records behind it."""
    hellos = [hello(context) for context in contexts for _ in range(4)]
    while True:
        data = random.choice(hellos)
        for _ in range(random.choice((0, 1, 1, 2, 4))):
            data = random.choice(MUTATIONS)(data, random)
        for _ in range(random.choice((0, 0, 1, 3))):
            body = random.randbytes(random.choice((0, 1, 2, 40, 300, 17000)))
            size = random.choice((len(body), len(body), 0, 16384, 16640, 65535))
            data += bytes([random.choice(TYPES), 3, random.choice((1, 3, 3, 4))]) + size.to_bytes(2, "big") + body
        yield data


def stumble(address: tuple[str, int], context: ssl.SSLContext, question: bytes, random: Random) -> tuple[bytes, bool]:
    """A client that shakes hands and asks, with one of its flights mutated; what it was told, and whether one was."""
    got = ssl.MemoryBIO()
    out = ssl.MemoryBIO()
    client = context.wrap_bio(got, out, server_hostname="localhost")
    wrong_flight = random.randint(0, 4)
    told = b""
    asked = wrong = False
    with socket.create_connection(address, 10) as connection:
        for flight in range(8):
            try:
                if not asked:
                    client.do_handshake()
                    client.write(question)
                    asked = True
                told += client.read(ANSWER_BYTES)
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError:
                break
            data = out.read()
            if flight == wrong_flight and data:
                flipped = flip_bits(data, random)
                # In its first record a client may claim any minor version: nobody looks at it (RFC 8446, 5.1).
                wrong = flipped[:2] + flipped[3:] != data[:2] + data[3:]
                data = flipped
            try:
                connection.sendall(data)
                heard = connection.recv(ANSWER_BYTES) if not told else b""
            except OSError:
                break
            if not heard:
                break
            got.write(heard)
    return told, wrong
