"""Requests that have arrived are handled, although their client has closed the connection and reads no response."""

import socket
import struct

import pytest

from moldau.core.server.network.session import TURN_MAX
from tests.support.brokers.in_process import HeldFiles, InProcessBroker
from tests.support.brokers.session_server import LOOPS, SessionServer, api_versions
from tests.support.log.log_batches import make_batch
from tests.support.security.certificates import Site
from tests.support.security.tls import client_context
from tests.support.wire.simple_requests import fetch_request, new_topic, produce, produce_request

BATCH = make_batch()
BATCHES = TURN_MAX + 10  # so that reading pauses in between


@pytest.mark.slow
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("has_tls", [False, True])
def test_records_without_acks_are_stored_after_a_response_that_cannot_be_sent(tmp_path, loop, has_tls):
    def connect():
        wire = server.connect()
        if has_tls:
            wire.socket = client_context().wrap_socket(wire.socket)
        return wire

    def send_and_reset(wire, topic, ask):
        ask(wire, topic)
        for _ in range(BATCHES):
            wire.send(produce_request(topic, BATCH, acks=0), 9)
        wire.wait_delivered()
        wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        wire.close()

    def stored_batches(ask):
        wire = connect()
        topic = new_topic(wire)
        produce(wire, topic, BATCH)
        batch_records = produce(wire, topic, BATCH).base_offset
        broker.on_loop(lambda: send_and_reset(wire, topic, ask))  # the broker reads nothing meanwhile
        server.end()
        return produce(connect(), topic, BATCH).base_offset // batch_records - 2

    with InProcessBroker(tmp_path / "data", Site(tmp_path).settings() if has_tls else {}, loop=loop) as broker:
        server = SessionServer(broker, HeldFiles())
        try:
            assert stored_batches(lambda wire, _: api_versions(wire)) == BATCHES
            assert stored_batches(lambda wire, topic: wire.send(fetch_request(topic), 12)) == BATCHES
        finally:
            server.end()
