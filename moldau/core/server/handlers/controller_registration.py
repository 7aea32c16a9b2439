"""ControllerRegistration v0: registers a controller's endpoints and supported features.

Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.controller_registration import (
    ControllerRegistrationRequest,
    ControllerRegistrationResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(ControllerRegistrationRequest)
def controller_registration(
    ctx: RequestContext, request: ControllerRegistrationRequest, version: int
) -> Pending[ControllerRegistrationResponse]:
    return ctx.controller.membership.register_controller(request)
