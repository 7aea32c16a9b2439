"""An HTTPS server that publishes keys, with an authority of its own.

The path /moved redirects. /slow sends a byte at a time for ever, and /unsized/slow does that without a Content-Length.
"""

from __future__ import annotations

import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import TracebackType
from typing import Self

from moldau.security.tls.certificates import KeyAndCertificate
from tests.support.security.certificates import Site


class KeyServer:
    """Answers with `keys`, which may change, and counts who asked. Use as a context manager."""

    def __init__(self, directory: Path, keys: bytes, by: KeyAndCertificate | None = None) -> None:
        """`by`: the authority that its certificate is of, where it is not the tests' usual one."""
        self.keys = keys
        self.asked = 0
        self.trickling = threading.Event()
        site = Site(directory, by)
        self.ca_path = site.ca
        self._stopped = threading.Event()
        server = self

        class Answer(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                server.answer(self)

            def log_message(self, format: str, *args: object) -> None:
                """Quiet."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Answer)
        self._server.daemon_threads = True
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(site.broker)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True, do_handshake_on_connect=False)
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True)
        self.url = f"https://127.0.0.1:{self._server.server_address[1]}/keys"

    def answer(self, request: BaseHTTPRequestHandler) -> None:
        self.asked += 1
        moved = request.path.endswith("/moved")
        slow = request.path.endswith("/slow")
        request.send_response(302 if moved else 200)
        if moved:
            request.send_header("Location", "http://127.0.0.1/keys")
        if "/unsized/" not in request.path:
            request.send_header("Content-Length", str(10_000 if slow else len(self.keys)))
        request.end_headers()
        try:
            while slow and not self._stopped.wait(0.05):
                request.wfile.write(b" ")
                self.trickling.set()
            request.wfile.write(self.keys)
        except OSError:
            pass  # it had enough

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stopped.set()
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
