"""ForwardSource. Its requests are written with msgspec's MessagePack encoder, which the listener does not read with."""

from __future__ import annotations

import gzip
import hashlib
import random
import socket
import ssl
import struct
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec import Raw
from msgspec.msgpack import Ext, decode, encode

from moldau.connect.listeners.forward import ForwardSource
from moldau.connect.listeners.limits import ValueBudget
from moldau.connect.listeners.message_pack import Reader, StreamSplitter
from tests.support.apps.connect_rig import until
from tests.support.apps.listener_rig import listening, rest_of
from tests.support.security.certificates import Site

TIME = Ext(0, struct.pack(">II", 1795531741, 123_456_789))
ENTRY = [TIME, {"log": "ERROR no", "kubernetes": {"pod": "web"}}]
PACKED = encode(ENTRY)


def as_string(data: bytes) -> Raw:
    """As Fluentd writes binary data."""
    return Raw(b"\xdb" + struct.pack(">I", len(data)) + data)


def random_value(rng: random.Random, depth: int = 0) -> Any:
    size = rng.choice([0, 3, 17]) if depth < 2 else 0
    kinds = [
        lambda: rng.choice([None, True, False, 0.25, -rng.getrandbits(rng.randrange(1, 63))]),
        lambda: rng.getrandbits(rng.randrange(1, 65)),
        lambda: "ž" * rng.choice([0, 15, 16, 200, 200, 40_000 * (depth == 0)]),
        lambda: [random_value(rng, depth + 1) for _ in range(size)],
        lambda: {str(each): random_value(rng, depth + 1) for each in range(size)},
    ]
    return rng.choice(kinds)()


def test_values_survive_any_cut_of_the_stream() -> None:
    rng = random.Random(5)
    values = [random_value(rng) for _ in range(100)]
    data, stream, found, at = b"".join(map(encode, values)), StreamSplitter(1 << 20), [], 0
    while at < len(data):
        size = rng.choice([1, 2, 300])
        stream.buffer += data[at : at + size]
        at += size
        while stream.may_have_value and (value := stream.next_value()) is not None:
            found.append(Reader(value, ValueBudget(1 << 20)).value())
    assert found == values


@pytest.mark.parametrize(
    ("middle", "options"),
    [
        (ENTRY, {}),
        ([[ENTRY]], {}),
        ([PACKED], {"size": 1}),
        ([as_string(PACKED)], {"compressed": "text"}),
        ([gzip.compress(PACKED[:5]) + gzip.compress(PACKED[5:])], {"compressed": "gzip"}),
        ([[[[TIME, {}], ENTRY[1]]]], {"fluent_signal": 0}),
    ],
)
def test_a_chunk_of_each_mode_is_acknowledged_after_its_commit(middle: list[Any], options: dict[str, Any]) -> None:
    with listening(ForwardSource, "tcp") as listener, listener.connect() as sender:
        listener.commits.clear()
        sender.sendall(encode(None) + encode(["app.web", *middle, options | {"chunk": "abc=="}]))
        until(lambda: listener.server.queue.size > 0)
        with pytest.raises(BlockingIOError), socket.socket(fileno=socket.dup(sender.fileno())) as same:
            same.recv(1, socket.MSG_DONTWAIT)
        listener.commits.set()
        assert decode(sender.recv(100)) == {"ack": "abc=="}
        assert listener.values == [
            {"timestamp": 1795531741123, "severity": "error", "message": "ERROR no", "sender": "127.0.0.1"}
            | {"tag": "app.web", "kubernetes.pod": "web"}
        ]


def test_what_precedes_a_bad_request_is_kept() -> None:
    with listening(ForwardSource, "tcp") as listener, listener.connect() as sender:
        sender.sendall(encode(["a", 1795531741, {"log": as_string(b"\xff"), "x": float("inf")}]) + encode(["a", 1, 2]))
        assert rest_of(sender) == b""
        (value,) = listener.awaited(1)
    assert (value["timestamp"], value["message"], value["x"]) == (1795531741000, "\\xff", "Infinity")
    assert listener.counts["rejected_requests"] == 1


def test_the_handshake_over_tls(tmp_path: Path) -> None:
    site, salt = Site(tmp_path), b"\xff\x00salt"
    tls = ssl.create_default_context(cafile=site.ca)
    with listening(ForwardSource, "tls", shared_key="secret", ssl_keystore_location=site.broker) as listener:
        for key in (None, b"wrong", b"secret"):
            with tls.wrap_socket(listener.connect(), server_hostname="localhost") as sender:
                name, options = decode(sender.recv(1000))
                assert (name, options["auth"]) == ("HELO", "")
                end = options["nonce"].encode() + (key or b"")
                if key is not None:
                    digest = hashlib.sha512(salt + b"web" + end).hexdigest()
                    sender.sendall(encode(["PING", "web", as_string(salt), digest, "", ""]))
                    name, is_accepted, _, server, proof = decode(sender.recv(1000))
                    assert (name, is_accepted) == ("PONG", key == b"secret")
                    assert not is_accepted or proof == hashlib.sha512(salt + server.encode() + end).hexdigest()
                response = b""
                with suppress(OSError):
                    sender.sendall(encode(["a", *ENTRY, {"chunk": "1"}]))
                    response = sender.recv(100)
                assert response == (encode({"ack": "1"}) if key == b"secret" else b"")
    assert len(listener.values) == 1


def test_oversized_requests_end_the_connection_at_once() -> None:
    requests = [
        b"\x92\xa1a\xdb\xff\xff\xff\xff",
        b"\xdd\xff\xff\xff\xff",
        b"\x91" * 50_000,
        encode(["a", b"\x92\x01\x81\xa1a" + b"\x91" * 5000 + b"\x01"]),
        encode(["a", b"\xdd\xff\xff\xff\xff"]),
        encode(["a", gzip.compress(bytes(1_000_000)), {"compressed": "gzip"}]),
        encode(["a", PACKED, {"compressed": "zstd"}]),
        encode(["a", PACKED, {"fluent_signal": 1}]),
    ]
    with listening(ForwardSource, "tcp", request_max_bytes="100000", request_timeout_ms="600000") as listener:
        for request in requests:
            with listener.connect() as sender:
                sender.sendall(request)
                assert rest_of(sender) == b""
    assert (listener.counts["rejected_requests"], listener.values) == (len(requests), [])


@pytest.mark.slow
def test_mutated_requests_never_break_the_listener() -> None:
    rng = random.Random(6)
    valid = [encode(["a", *middle, {"chunk": "1"}]) for middle in (ENTRY, [[ENTRY, ENTRY]], [PACKED])]
    with listening(ForwardSource, "tcp") as listener:
        for _ in range(300):
            request = bytearray(rng.choice(valid))
            for _ in range(rng.randint(1, 3)):
                request[rng.randrange(len(request))] = rng.randrange(256)
            with listener.connect() as sender, suppress(OSError):
                sender.sendall(request)
                sender.shutdown(socket.SHUT_WR)
                rest_of(sender)
    assert listener.counts["failed_connections"] == 0
    assert min(listener.counts["rejected_requests"], len(listener.values)) > 30
