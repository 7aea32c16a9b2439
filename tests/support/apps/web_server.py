"""An HTTP server on loopback that records its requests and responds as a test says, and a sink driven by hand."""

from __future__ import annotations

import gzip
import ssl
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple, Self

from moldau.connect import BatchingSink, SinkRecord, TargetUnavailable, TopicPartition
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from tests.support.waiting import wait_until


class Request(NamedTuple):
    method: str
    path: str
    headers: Message
    body: bytes  # decompressed


class Reply(NamedTuple):
    status: int = 200  # 0: close the connection without a response
    body: bytes = b""
    headers: Mapping[str, str] = {}


class WebServer:
    """`script` has the next replies. After them `respond` decides. `accepted` has the requests that got a 2xx."""

    def __init__(
        self, respond: Callable[[Request], Reply] = lambda _: Reply(), tls: ssl.SSLContext | None = None, port: int = 0
    ):
        self.respond = respond
        self.script: list[Reply] = []
        self.requests: list[Request] = []
        self.accepted: list[Request] = []
        outer = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                body = gzip.decompress(body) if self.headers.get("Content-Encoding") == "gzip" else body
                reply = outer._reply(Request(self.command, self.path, self.headers, body))
                if not reply.status:
                    self.close_connection = True
                    return
                with suppress(OSError):  # the sink may have given up
                    self.send_response(reply.status)
                    for name, value in {**reply.headers, "Content-Length": str(len(reply.body))}.items():
                        self.send_header(name, value)
                    self.end_headers()
                    self.wfile.write(b"" if self.command == "HEAD" else reply.body)

            do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = serve  # noqa: N815

            def log_message(self, format: str, *args: Any) -> None:
                """Silent."""

        self._server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=[0.005], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _reply(self, request: Request) -> Reply:
        self.requests.append(request)
        reply = self.script.pop(0) if self.script else self.respond(request)
        if reply.status // 100 == 2:
            self.accepted.append(request)
        return reply


class Delivery:
    """Calls a sink as a task with --once does, without a cluster."""

    def __init__(self, sink: BatchingSink, *, tolerates: bool = True, topic_id: str | None = None) -> None:
        self.sink = sink
        self.rejected: dict[int, str] = {}  # by offset
        self.waits: list[TargetUnavailable] = []
        self.committed: dict[TopicPartition, int] = {}
        self.while_waiting: Callable[[], object] = lambda: None
        sink.skips_bad_records = tolerates
        sink.once = True
        sink.draining = True
        sink.topic_ids = {"logs": topic_id} if topic_id else {}

    def run(self, records: Sequence[SinkRecord]) -> Self:
        """Raises ConnectorTaskFailed."""

        def reject(index: int, why: str) -> None:
            if not self.sink.skips_bad_records:
                raise ConnectorTaskFailed(f"offset {records[index].offset}: {why}")
            self.rejected[records[index].offset] = why

        written = {record.origin: record.offset + 1 for record in records}

        def is_committed() -> bool:
            try:
                self.sink.tick()
                self.committed = dict(self.sink.flush(written))
            except TargetUnavailable as error:
                self.waits.append(error)
                self.while_waiting()
            return self.committed == written

        try:
            self.sink.start()
            self.sink.open(list(written))
            self.sink.reject = reject
            self.sink.put(records)
            wait_until(
                lambda: self.committed == written or is_committed(), state=lambda: self.waits[-1:], timeout_s=120
            )
            self.sink.finish()
        finally:
            self.sink.stop()
        return self


def records_of(*values: Any, keys: Sequence[Any] = (), start: int = 0, **more: Any) -> list[SinkRecord]:
    """Of the topic `logs`, written on 2024-03-01."""
    more = {"timestamp": 1_709_251_200_000, **more}
    pairs = zip(keys or [None] * len(values), values, strict=True)
    return [SinkRecord("logs", 0, offset, key, value, **more) for offset, (key, value) in enumerate(pairs, start)]
