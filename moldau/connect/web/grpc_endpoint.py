"""Sends the OTLP sink's requests over gRPC, with grpcio.

Each gRPC status is returned as the HTTP status with the same meaning, so the sink has one set of rules for retries and
bad records.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from email.message import Message

import grpc
from google.protobuf.message import DecodeError
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status

from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.web.endpoint import Endpoint, NoResponse
from moldau.connect.web.http_sink import UrlSink
from moldau.connect.web.settings import secret_text
from moldau.connect.web.stores import key_and_chain, system_certificates, trusted_certificates
from moldau.core.net.http_client import HttpResponse
from moldau.security.tls.reloading import Reloading

_STATUSES = {
    **dict.fromkeys(("CANCELLED", "ABORTED", "OUT_OF_RANGE", "UNAVAILABLE", "DATA_LOSS"), 503),  # OTLP retries these.
    "INVALID_ARGUMENT": 400,
    "UNAUTHENTICATED": 401,
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "UNIMPLEMENTED": 404,
    "RESOURCE_EXHAUSTED": 429,
}
# RESOURCE_EXHAUSTED stands for both a quota and a size limit. Only the text tells them apart, and a quota must never
# make the sink skip records.
_TOO_LARGE = re.compile(r"larger than|too large|max\w*[ .](?:size|bytes)", re.IGNORECASE)
_NO_CONNECTION = "failed to connect"


class GrpcEndpoint(Endpoint):
    """A gRPC client for one server. It reconnects when the trust store or the key store changes."""

    def __init__(self, sink: UrlSink, headers: Mapping[str, str], secrets: Sequence[str]) -> None:
        """Read the TLS stores, without connecting. Raise BadSettings if one is unusable."""
        url = sink.server
        super().__init__(
            [url],
            headers,
            sink.tls_context,
            compresses=sink.compression == "gzip",
            timeouts_ms=(sink.connect_ms, sink.request_ms),
            secrets=secrets,
        )
        self._sink = sink
        self._metadata = {"authorization": url.authorization} if url.authorization else {}
        self._metadata |= {name.lower(): value for name, value in headers.items()}
        self._credentials = Reloading(filter(None, (sink.truststore, sink.keystore)), self._read_credentials)
        self._channel: grpc.Channel | None = None
        self._channel_credentials: grpc.ChannelCredentials | None = None

    def request(self, method: str, path: str, body: bytes | None = None, kind: str = "") -> HttpResponse:
        """Call the gRPC method at `path`. Raise NoResponse at a timeout, or ConnectorTaskFailed for an unknown CA."""
        del method, kind
        call = self._current_channel().unary_unary(path)
        try:
            response = call(body, timeout=self._sink.request_ms / 1000, metadata=list(self._metadata.items()))
        except grpc.RpcError as error:
            return self._failure(error)
        return HttpResponse(200, response, Message())

    def describe(self, response: HttpResponse) -> str:
        return f"the gRPC call to {self.name} fails with {self.excerpt(response.body.decode())}"

    def close(self) -> None:
        channel = self._channel
        self._channel = None
        if channel is not None:
            channel.close()

    def _failure(self, error: grpc.RpcError) -> HttpResponse:
        """Translate a failed call to an HTTP response, or raise an error as `request` describes."""
        code = error.code().name
        text = f"{code}: {error.details()}"
        status = _STATUSES.get(code, 500)
        headers = Message()
        if code == "DEADLINE_EXCEEDED":
            self.close()  # The connection may be dead.
            raise NoResponse(f"{self.name}: no response within http.request.timeout.ms={self._sink.request_ms}")
        if code == "UNAVAILABLE" and _NO_CONNECTION in text:
            self.close()  # Otherwise grpcio would add its own backoff to the sink's.
            if "CERTIFICATE_VERIFY_FAILED" in text:
                raise ConnectorTaskFailed(f"{self.name} is not trusted; add its CA to ssl.truststore.location")
            text += "; check that otlp.endpoint has the scheme and port for gRPC"
        if status in (429, 503) and (delay_s := _retry_delay_s(error)) is not None:
            headers["Retry-After"] = str(delay_s)
        elif status == 429 and _TOO_LARGE.search(text):
            status = 413
        return HttpResponse(status, text.encode(), headers)

    def _current_channel(self) -> grpc.Channel:
        """Return the open channel. Create one if there is none, or if the TLS stores have changed."""
        credentials = self._credentials.get()
        if (channel := self._channel) is not None and credentials is self._channel_credentials:
            return channel
        self.close()
        url = self._sink.server
        host = f"[{url.host}]" if ":" in url.host else url.host
        target = f"dns:///{host}:{url.port or (443 if url.is_https else 80)}"
        options = [
            ("grpc.primary_user_agent", "moldau-connect"),
            ("grpc.min_reconnect_backoff_ms", self._sink.connect_ms),  # grpcio's name for the connect timeout
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", 0),
        ]
        compression = grpc.Compression.Gzip if self._compresses else None
        if credentials is None:
            channel = grpc.insecure_channel(target, options, compression)
        else:
            channel = grpc.secure_channel(target, credentials, options, compression)
        self._channel = channel
        self._channel_credentials = credentials
        return channel

    def _read_credentials(self) -> grpc.ChannelCredentials | None:
        """Convert the sink's TLS stores for grpcio. Return None if the URL has no TLS."""
        sink = self._sink
        if not sink.server.is_https:
            return None
        sink.tls_context()  # validates the stores, which grpcio does only when it connects
        trusted = system_certificates()
        if sink.truststore:
            trusted = trusted_certificates(sink.truststore, secret_text(sink.truststore_password)).encode()
        if not sink.keystore:
            return grpc.ssl_channel_credentials(trusted)
        key, chain = key_and_chain(sink.keystore, secret_text(sink.keystore_password), secret_text(sink.key_password))
        return grpc.ssl_channel_credentials(trusted, key, chain)


def _retry_delay_s(error: grpc.RpcError) -> int | None:
    """Return the delay in the RetryInfo of a failed call, rounded up to seconds, or None if it has none."""
    details = dict(error.trailing_metadata() or ()).get("grpc-status-details-bin", b"")
    retry = RetryInfo()
    with suppress(DecodeError):
        if any(detail.Unpack(retry) for detail in Status.FromString(details).details):
            return math.ceil(int(retry.retry_delay.ToMilliseconds()) / 1000)
    return None
