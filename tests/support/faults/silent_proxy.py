"""A TCP proxy whose connections can fall silent while they stay open."""

import socket
import threading
from contextlib import suppress


class SilentProxy:
    """Forwards connections to a local port. After `silence`, only new connections work."""

    def __init__(self, target_port):
        self._target_port = target_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.connections = []
        self._sent = {}
        self._silenced = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def silence(self, having_sent=b""):
        """Drop all further data of the connections whose client has sent these bytes."""
        for client, server in list(self.connections):
            if having_sent in self._sent.get(client, b""):
                self._silenced |= {client, server}

    def close(self):
        for link in (self._listener, *(link for pair in self.connections for link in pair)):
            with suppress(OSError), link:
                link.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        with suppress(OSError):
            while True:
                pair = self._listener.accept()[0], socket.create_connection(("127.0.0.1", self._target_port))
                self.connections.append(pair)
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self._forward, args=ends, daemon=True).start()

    def _forward(self, source, target):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                self._sent.setdefault(source, bytearray()).extend(data)
                if source not in self._silenced:
                    target.sendall(data)
            if source not in self._silenced:
                target.shutdown(socket.SHUT_RDWR)
