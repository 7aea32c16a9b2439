"""ForwardSource: the Forward protocol of Fluentd, Fluent Bit and Docker's logging driver, version 1.

    [tag, time, record, options?]              Message
    [tag, [[time, record], ...], options?]     Forward
    [tag, packed entries, options?]            PackedForward; with {"compressed": "gzip"}, CompressedPackedForward

A request with the option `chunk` is acknowledged after its commit. The protocol has no error response, so an invalid
request ends the connection.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import secrets
import socket
import struct
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import msgspec

from moldau.connect.listeners.connection import Connection
from moldau.connect.listeners.event_values import EventValues
from moldau.connect.listeners.limits import Malformed, ValueBudget, as_items, gunzip
from moldau.connect.listeners.message_pack import Extension, Reader, StreamSplitter
from moldau.connect.listeners.server import Handlers, Server
from moldau.connect.listeners.source import ListenerSource, listeners_setting, request_bytes_setting
from moldau.connect.settings import Secret, Setting

_PING_BYTES = 4096
_HEARTBEAT = b"\xc0"
_EVENT_TIME = struct.Struct(">II")  # seconds and nanoseconds
_SECONDS_MAX = 1 << 40
_NAME_MAX = 1024  # of a tag and a chunk id


class ForwardSource(ListenerSource):
    """Receives events from Fluentd, Fluent Bit and Docker's fluentd logging driver."""

    schemes = ("tcp", "tls")
    credential = "shared.key"
    events = ("rejected_requests",)

    listeners = listeners_setting("tcp://127.0.0.1:24224")
    shared_key = Setting("shared.key", Secret, None, doc="The key that senders prove in the handshake.")
    request_bytes = request_bytes_setting()

    def _problems(self) -> dict[str, str]:
        return {"shared.key": "it must not be empty"} if self.shared_key and not self.shared_key.value else {}

    def _handlers(self) -> Handlers:
        requests = _Requests(EventValues(self, self.counts), self._own_fields, self.request_bytes, self.queue_bytes)
        return Handlers(_ForwardProtocol(requests, self.shared_key.value.encode() if self.shared_key else None).serve)


class _Decoded(NamedTuple):
    """Consecutive requests. Only the last may have a `chunk`; `error` is about the one after them."""

    items: list[bytes]
    chunk: str | None
    error: Malformed | None


@dataclass(frozen=True)
class _Requests:
    values: EventValues
    own_fields: Callable[[str], dict[str, Any]]
    request_bytes: int
    queue_bytes: int

    def decode(self, stream: StreamSplitter, sender: str) -> _Decoded | None:
        """Remove complete requests from the stream, until one needs an acknowledgement. None if there is none."""
        items: list[bytes] = []
        chunk, size, has_any = None, 0, False
        try:
            while chunk is None and size < self.queue_bytes // 8 and (request := stream.next_value()) is not None:
                has_any = True
                if request != _HEARTBEAT:
                    more, chunk = self._request(request, sender)
                    items += more
                    size += len(request) + sum(map(len, more))
        except Malformed as error:
            return _Decoded(items, None, error)
        return _Decoded(items, chunk, None) if has_any else None

    def _request(self, request: bytes, sender: str) -> tuple[list[bytes], str | None]:
        budget = ValueBudget(self.request_bytes)
        reader = Reader(request, budget)
        reader.array_size()
        tag = reader.raw().decode(errors="backslashreplace")
        packed = reader.raw() if reader.is_at_bytes else None
        entries = [] if packed is not None else reader.value() if reader.is_at_array else [_message(reader)]
        options = (reader.value() if reader.has_more else None) or {}
        if not isinstance(options, dict) or reader.has_more:
            raise Malformed("its options are not a map")
        chunk = options.get("chunk")
        if not isinstance(chunk, str | None) or max(len(tag), len(chunk or "")) > _NAME_MAX:
            raise Malformed(f"its tag and its chunk must be strings of at most {_NAME_MAX} characters")
        if options.get("fluent_signal"):
            raise Malformed("it has metrics or traces; this listener receives only logs")
        if packed is not None:
            entries = _unpacked(self._decompressed(packed, options.get("compressed")), budget)
        own, now_ms = self.own_fields(sender) | {"tag": tag}, time.time_ns() // 1_000_000
        return as_items((self._value(each, own, now_ms) for each in entries), self.queue_bytes), chunk

    def _decompressed(self, packed: bytes, compression: object) -> bytes:
        if compression not in (None, "text", "gzip"):
            raise Malformed("the only supported compression is gzip")
        return gunzip(packed, self.request_bytes) if compression == "gzip" else packed

    def _value(self, entry: Any, own: dict[str, Any], now_ms: int) -> dict[str, Any]:
        if type(entry) is not list or len(entry) != 2 or not isinstance(entry[1], dict):
            raise Malformed("it has an entry that is not a time and a map")
        moment, record = entry
        if type(moment) is list and len(moment) == 2:  # Fluent Bit 2.1 and later may add metadata
            moment, metadata = moment
            own = own | {"metadata": metadata} if metadata else own
        if "message" not in record and isinstance(record.get("log"), str):  # Docker, and Fluent Bit's tail input
            record["message"] = record.pop("log")
        return self.values.of_json(msgspec.json.encode(record), own, now_ms, _milliseconds(moment))


@dataclass(frozen=True)
class _ForwardProtocol:
    requests: _Requests
    shared_key: bytes | None

    async def serve(self, server: Server, connection: Connection) -> None:
        stream = StreamSplitter(_PING_BYTES)
        try:
            if self.shared_key is not None and not await _shake_hands(connection, stream, self.shared_key):
                return
            stream.reset(self.requests.request_bytes)
            await self._receive(server, connection, stream)
        except Malformed as error:
            server.report("rejected_requests", f"{connection.sender} is disconnected for its request: {error}")

    async def _receive(self, server: Server, connection: Connection, stream: StreamSplitter) -> None:
        while True:
            while stream.may_have_value and await self._store_next(server, connection, stream):
                connection.completed()
            connection.hold(len(stream.buffer))
            if not (data := await connection.read(timed=bool(stream.buffer), may_read=server.room)):
                break
            stream.buffer += data
        if stream.buffer:
            raise Malformed("it is incomplete")

    async def _store_next(self, server: Server, connection: Connection, stream: StreamSplitter) -> bool:
        """Returns False if no request is complete."""
        committed: asyncio.Event | None = None
        async with server.decoding:
            while not server.room.is_set():
                await server.room.wait()
            decoded = await server.decoded(partial(self.requests.decode, stream, connection.sender))
            if decoded is None:
                return False
            if decoded.chunk is not None and decoded.items:
                _, committed = server.put_awaited(decoded.items, connection.sender)
            else:
                server.put(decoded.items, connection.sender)
        if decoded.error is not None:
            raise decoded.error
        connection.hold(len(stream.buffer))
        if committed is not None:
            await committed.wait()
        if decoded.chunk is not None:
            await connection.write(msgspec.msgpack.encode({"ack": decoded.chunk}))
        return True


async def _shake_hands(connection: Connection, stream: StreamSplitter, key: bytes) -> bool:
    """HELO, PING, PONG. Returns False if the sender left. Raises Malformed."""
    nonce = secrets.token_hex(8)
    await connection.write(msgspec.msgpack.encode(["HELO", {"nonce": nonce, "auth": "", "keepalive": True}]))
    while (ping := stream.next_value()) is None:
        if not (data := await connection.read()):
            return False
        stream.buffer += data
    reader = Reader(ping, ValueBudget(_PING_BYTES))
    if not reader.is_at_array or reader.array_size() != 6 or reader.raw() != b"PING":
        raise Malformed("shared.key is set, so it must begin with the handshake")
    hostname, salt, given = reader.raw(), reader.raw(), reader.raw()

    def digest(name: bytes) -> str:
        return hashlib.sha512(salt + name + nonce.encode() + key).hexdigest()

    if not hmac.compare_digest(given, digest(hostname).encode()):
        await connection.write(msgspec.msgpack.encode(["PONG", False, "shared_key mismatch", "", ""]))
        raise Malformed("its shared key is wrong")
    own_name = f"moldau.{socket.gethostname()}"  # Fluentd rejects a server that has its own name
    await connection.write(msgspec.msgpack.encode(["PONG", True, "", own_name, digest(own_name.encode())]))
    connection.completed()
    return True


def _message(reader: Reader) -> list[Any]:
    return [reader.value(), reader.value()]


def _unpacked(packed: bytes, budget: ValueBudget) -> Iterator[Any]:
    reader = Reader(packed, budget)
    while reader.has_more:
        yield reader.value()


def _milliseconds(moment: Any) -> int | None:
    """None for 0 and nil, which ask for the time of arrival."""
    if isinstance(moment, Extension) and moment.code == 0 and len(moment.data) == _EVENT_TIME.size:
        seconds, nanoseconds = _EVENT_TIME.unpack(moment.data)
        return int(seconds * 1000 + nanoseconds // 1_000_000) or None
    if moment is None or (type(moment) in (int, float) and 0 <= moment < _SECONDS_MAX):
        return round((moment or 0) * 1000) or None
    raise Malformed("it has a time that is neither seconds nor an EventTime")
