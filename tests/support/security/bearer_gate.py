"""A TLS listener that checks an OAUTHBEARER token itself, and then passes requests on to a plaintext broker."""

from __future__ import annotations

import socket
import ssl
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from socketserver import ThreadingTCPServer
from typing import Any, BinaryIO

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.codec import encoder
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateResponse
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeResponse

HOST = "127.0.0.1"


class BearerGate(ThreadingTCPServer):
    """Listens on `port` until `close`. `user_of` returns the user of a token, or an empty string to reject it."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, port: int, broker_port: int, certificate: str, user_of: Callable[[str], str]) -> None:
        super().__init__((HOST, port), self._serve)
        self._broker_port = broker_port
        self._user_of = user_of
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(certificate)
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def _serve(self, plain: socket.socket, *_: object) -> None:
        with (
            suppress(OSError),
            self._tls.wrap_socket(plain, server_side=True) as client,
            client.makefile("rb") as requests,
        ):
            handshake = _frame(requests)
            client.sendall(_response(handshake, SaslHandshakeResponse(0, ["OAUTHBEARER"])))
            login = _frame(requests)
            token = login.partition(b"auth=Bearer ")[2].partition(b"\1")[0].decode()
            if not (handshake.endswith(b"OAUTHBEARER") and self._user_of(token)):
                denial = SaslAuthenticateResponse(ErrorCode.SASL_AUTHENTICATION_FAILED, "Access denied")
                client.sendall(_response(login, denial))
                return
            client.sendall(_response(login, SaslAuthenticateResponse()))
            with socket.create_connection((HOST, self._broker_port)) as broker, broker.makefile("rb") as responses:
                while True:
                    broker.sendall(_frame(requests))
                    client.sendall(_frame(responses))


def _frame(stream: BinaryIO) -> bytes:
    if not (size := stream.read(4)):
        raise ConnectionResetError
    return size + stream.read(int.from_bytes(size))


def _response(request: bytes, message: Any) -> bytes:
    version, correlation_id = struct.unpack_from(">hi", request, 6)
    body = encoder(type(message), version)(message)
    return struct.pack(">ii", 4 + len(body), correlation_id) + body
