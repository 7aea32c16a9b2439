"""A connection to one broker on the event loop, in our own codec: many requests may be under way, answers come in their
order.

Lives here: connecting, TLS and SASL (what is said there is `login.py`'s), versions, frames, time-outs. Never here:
which broker to ask, and what.
"""

from __future__ import annotations

import asyncio
import secrets
import ssl
import struct
from collections import deque
from collections.abc import Mapping
from typing import Any, NamedTuple, Self, TypeVar, cast

from moldau.client.errors import LoginFailed, Unreachable
from moldau.client.link import ANSWER_MAX, NONCE_BYTES, NotSpoken, checked
from moldau.client.login import dialogue, mechanism_of, not_accepted, tls_context
from moldau.core.base.errors import CorruptData
from moldau.core.protocol.codec import decoder, encoder
from moldau.core.protocol.framing import parse_response_header, request_frame
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from moldau.core.protocol.registry import APIS, Api
from moldau.core.protocol.schema import schema_of

R = TypeVar("R")

PIECE = 8  # requests that leave together at most: the broker works on them while the next are made

_SIZE = struct.Struct(">i")


class _Awaited(NamedTuple):
    """An answer that is to come."""

    correlation_id: int
    api: Api
    version: int
    response: type[Any]
    answer: asyncio.Future[Any]
    deadline: float


class AsyncLink(asyncio.Protocol):
    """See the module. Made by `open`; once `closed` it stays so."""

    def __init__(self, place: str, client_id: str, timeout_s: float) -> None:
        self.closed = False
        self._place = place
        self._client_id = client_id
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._versions: Mapping[int, tuple[int, int]] = {}
        self._correlation = 0
        self._awaited: deque[_Awaited] = deque()
        self._leaving: list[bytes] = []
        self._received = bytearray()
        self._watch: asyncio.Handle | None = None
        self._watch_at = 0.0  # uvloop's handle for a deadline that has passed has no when()

    @classmethod
    async def open(cls, address: tuple[str, int], settings: Mapping[str, str], timeout_s: float) -> Self:
        """Connect and log in. `settings` are librdkafka's. Raises Unreachable, LoginFailed, KafkaError."""
        host, port = address
        place = f"{host}:{port}"
        protocol = settings.get("security.protocol", "plaintext").lower()
        context = tls_context(settings) if protocol.endswith("ssl") else None
        link = cls(place, settings.get("client.id", "moldau"), timeout_s)
        try:
            async with asyncio.timeout(timeout_s):
                await link._loop.create_connection(lambda: link, host, port, ssl=context)
                if protocol.startswith("sasl"):
                    await link._log_in(settings)
                versions = await link._exchange(ApiVersionsRequest(), ApiVersionsResponse, 0)
        except ssl.SSLError as error:
            link.close()
            why = getattr(error, "verify_message", "") or error.reason or error
            raise LoginFailed(f"TLS with {place} failed: {why}") from None
        except TimeoutError:
            link.close()
            raise Unreachable(f"no broker answers at {place} in time") from None
        except OSError as error:
            link.close()
            raise Unreachable(f"no broker answers at {place}: {error.strerror or error}") from None
        except BaseException:
            link.close()
            raise
        link._versions = {each.api_key: (each.min_version, each.max_version) for each in versions.api_keys}
        return link

    async def _log_in(self, settings: Mapping[str, str]) -> None:
        # In a thread: an access token may have to be asked for first.
        said = await asyncio.to_thread(dialogue, settings, secrets.token_urlsafe(NONCE_BYTES))
        token = next(said)
        chosen = await self._exchange(SaslHandshakeRequest(mechanism_of(settings)), SaslHandshakeResponse, 1)
        if chosen.error_code:
            raise not_accepted(chosen.mechanisms, settings)
        while True:
            answer = await self._exchange(SaslAuthenticateRequest(token), SaslAuthenticateResponse, 1)
            checked(answer.error_code, answer.error_message)
            try:
                token = said.send(answer.auth_bytes)
            except StopIteration:
                return

    def ask(self, request: Any, response: type[R], extra_s: float = 0) -> asyncio.Future[R]:
        """Send a request in the newest version both sides speak; its answer.

        `extra_s`: how much longer than usual the answer may take. Raises NotSpoken at once; the answer may be
        Unreachable: then nobody knows what became of the request.
        """
        api = APIS[schema_of(type(request)).key]
        low, high = self._versions.get(api.key, (0, -1))
        version = min(high, api.max_version)
        if version < max(low, api.min_version):
            raise NotSpoken(f"the broker at {self._place} does not serve {api.name}")
        return self._exchange(request, response, version, extra_s)

    def _exchange(self, request: Any, response: type[R], version: int, extra_s: float = 0) -> asyncio.Future[R]:
        answer: asyncio.Future[R] = self._loop.create_future()
        transport = self._transport
        if transport is None or self.closed:
            answer.set_exception(Unreachable(f"the connection to {self._place} is closed"))
            return answer
        api = APIS[schema_of(type(request)).key]
        correlation = self._correlation = (self._correlation + 1) & 0x7FFF_FFFF
        body = encoder(type(request), version)(request)
        flexible = api.flexible_request(version)
        frame = request_frame(api.key, version, correlation, self._client_id, body, flexible)
        if not self._awaited:
            transport.write(frame)
        else:  # what many ask in one turn of the loop leaves in few pieces: a system call costs more than all the rest
            if not self._leaving:
                self._loop.call_soon(self._leave)
            self._leaving.append(frame)
            if len(self._leaving) == PIECE:
                self._leave()
        deadline = self._loop.time() + self._timeout_s + extra_s
        self._awaited.append(_Awaited(correlation, api, version, response, answer, deadline))
        # A later timer was set for a response that was allowed to take longer.
        if self._watch is None or (len(self._awaited) == 1 and deadline < self._watch_at):
            self._set_watch(deadline)
        return answer

    def _set_watch(self, deadline: float) -> None:
        if self._watch is not None:
            self._watch.cancel()
        self._watch, self._watch_at = self._loop.call_at(deadline, self._look), deadline

    def _leave(self) -> None:
        leaving, self._leaving = self._leaving, []
        if leaving and self._transport is not None and not self.closed:
            self._transport.write(b"".join(leaving))

    def _look(self) -> None:
        """Answers come in order: once the first is late, all are."""
        self._watch = None
        if not self._awaited:
            return
        deadline = self._awaited[0].deadline
        if deadline <= self._loop.time():
            self._fail(f"no answer from {self._place} in time")
        else:
            self._set_watch(deadline)

    def close(self) -> None:
        """What is under way fails."""
        self._fail(f"the connection to {self._place} was closed")

    def _fail(self, why: str) -> None:
        self.closed = True
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None
        if self._transport is not None:
            self._transport.abort()
        awaited, self._awaited = self._awaited, deque()
        for each in awaited:
            if not each.answer.done():
                each.answer.set_exception(Unreachable(why))

    # -- the transport's calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's is none by its class

    def connection_lost(self, error: Exception | None) -> None:
        if not self.closed:
            why = f": {error}" if error is not None else ""
            self._fail(f"the broker at {self._place} closed the connection{why}")

    def data_received(self, data: bytes) -> None:
        if self._received:
            self._received += data
            data = self._received  # type: ignore[assignment]
        start, end = 0, len(data)
        while end - start >= _SIZE.size:
            (size,) = _SIZE.unpack_from(data, start)
            if not 0 < size <= ANSWER_MAX or not self._awaited:
                self._fail(f"what comes from {self._place} is no answer")
                return
            stop = start + _SIZE.size + size
            if stop > end:
                break
            self._take(bytes(data[start + _SIZE.size : stop]))
            start = stop
        rest = data[start:] if start else data
        self._received = rest if isinstance(rest, bytearray) else bytearray(rest)

    def _take(self, frame: bytes) -> None:
        correlation, api, version, response, answer, _ = self._awaited.popleft()
        if answer.done():  # nobody waits any more
            return
        try:
            start = parse_response_header(frame, correlation, api.flexible_response(version))
            answer.set_result(decoder(response, version)(frame, start, len(frame))[0])
        except CorruptData as error:
            answer.set_exception(error)
