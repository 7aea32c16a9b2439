"""A TCP proxy on 127.0.0.1 that holds back what clients send, as a distant server would appear to.

A request without a body arrives in one piece, so it is delayed once. Responses pass through the kernel without a copy,
so that the proxy takes little CPU from what is measured.
"""

from __future__ import annotations

import fcntl
import os
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

HOST = "127.0.0.1"
PIECE_BYTES = 1 << 20


@contextmanager
def delaying_proxy(port: int, delay_s: float, sleep: Callable[[float], None] = time.sleep) -> Iterator[int]:
    """Yields the port that leads to `port`."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection((HOST, port)) as server:
                for end in (self.request, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                responses = threading.Thread(target=_splice, args=(server, self.request), daemon=True)
                responses.start()
                try:
                    while piece := self.request.recv(PIECE_BYTES):
                        sleep(delay_s)
                        server.sendall(piece)
                finally:
                    server.shutdown(socket.SHUT_RDWR)
                    responses.join()

    with _Server((HOST, 0), Handler) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy.server_address[1]
        finally:
            proxy.shutdown()


class _Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128  # a dropped SYN would cost a second


def _splice(source: socket.socket, target: socket.socket) -> None:
    out_of_pipe, into_pipe = os.pipe()
    with suppress(OSError):
        fcntl.fcntl(into_pipe, fcntl.F_SETPIPE_SZ, PIECE_BYTES)
    with suppress(OSError):
        while size := os.splice(source.fileno(), into_pipe, PIECE_BYTES):
            while size:
                size -= os.splice(out_of_pipe, target.fileno(), size)
        target.shutdown(socket.SHUT_RDWR)
    os.close(out_of_pipe)
    os.close(into_pipe)
