"""A consumer joins its group although the only broker went away while it was fetching the metadata for the join."""

from __future__ import annotations

import socket
import struct
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest

from moldau.client.config import Connection
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

TOPIC = "subscribed"
METADATA = 3
FIND_COORDINATOR = 10
JOIN_GROUP = 11
OUTAGE_S = 3.0  # long enough for librdkafka to give up on the brokers that it knows


class Relay:
    """Forwards to a broker. Once, at the metadata request for a join, it behaves like a broker that was killed."""

    def __init__(self, port: int, broker_port: int) -> None:
        self._port = port
        self._broker_port = broker_port
        self._sockets: list[socket.socket] = []
        self._has_coordinator = False
        self.is_armed = self.was_interrupted = False
        self._listen()

    def close(self) -> None:
        sockets = self._sockets
        self._sockets = []
        for open_socket in sockets:
            with suppress(OSError), open_socket:
                open_socket.shutdown(socket.SHUT_RDWR)

    def _listen(self) -> None:
        listener = socket.create_server(("127.0.0.1", self._port))
        self._sockets.append(listener)
        threading.Thread(target=self._accept, args=(listener,), daemon=True).start()

    def _accept(self, listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                client = listener.accept()[0]
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self._broker_port)) as broker:
            self._sockets += [client, broker]
            while not self._interrupts(request := _frame(client)):
                broker.sendall(request)
                client.sendall(_frame(broker))

    def _interrupts(self, request: bytes) -> bool:
        (api,) = struct.unpack_from(">h", request, 4)
        self._has_coordinator |= api == FIND_COORDINATOR
        is_for_join = self._has_coordinator and api == METADATA and TOPIC.encode() in request
        if not self.is_armed or not (is_for_join or api == JOIN_GROUP):  # it may have had the metadata already
            return False
        self.is_armed = False
        self.was_interrupted = True
        self.close()
        time.sleep(OUTAGE_S)
        self._listen()
        return True


def _frame(source: socket.socket) -> bytes:
    size = source.recv(4, socket.MSG_WAITALL)
    if len(size) < 4:
        raise ConnectionResetError
    return size + source.recv(int.from_bytes(size), socket.MSG_WAITALL)


@pytest.mark.slow
def test_a_consumer_joins_after_the_broker_died_during_its_join(tmp_path: Path) -> None:
    port = free_port()
    settings = {"advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}", "group.initial.rebalance.delay.ms": "0"}
    with InProcessBroker(tmp_path, settings) as broker, closing(Relay(port, broker.port)) as relay:
        make_topic(f"127.0.0.1:{port}", TOPIC)
        with closing(Connection.build(f"127.0.0.1:{port}", "").consumer({"group.id": "readers"})) as consumer:
            relay.is_armed = True
            consumer.subscribe([TOPIC])
            wait_until(lambda: consumer.poll(0.1) or consumer.assignment(), "it has its partition")
        assert relay.was_interrupted
