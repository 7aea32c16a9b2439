"""ControllerRegistration, as another controller sends it."""

from __future__ import annotations

from moldau.core.protocol.messages.controller_registration import ControllerRegistrationRequest
from moldau.core.server.handlers.controller_registration import controller_registration
from tests.support.metadata.handler_context import answer, context, started


def test_a_controller_is_registered() -> None:
    node = started()
    request = ControllerRegistrationRequest(3, b"c" * 16)
    assert answer(node, controller_registration(context(node), request, 0)).error_code == 0
    assert ("controller", 3) in node.controller.image.kept
