"""Envelope: opened by the active controller only. What is in it is tested with `forwarding`."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.envelope import EnvelopeRequest
from moldau.core.server.handlers.envelope import envelope
from tests.support.metadata.handler_context import context, started


def test_only_the_active_controller_accepts_an_envelope() -> None:
    node = started()
    request = EnvelopeRequest(b"", b"\0\0\x05User\x02a\0\0", bytes(4))
    assert envelope(context(node), request, 0).error_code == ErrorCode.UNSUPPORTED_VERSION
    node.controller.writer.follow(5, 2)
    assert envelope(context(node), request, 0).error_code == ErrorCode.NOT_CONTROLLER
