"""Registers this node's controller, with its listeners and supported features, at the active controller.

It registers whenever the metadata lacks this process's incarnation id. Registration is deferred in a single-node
cluster, and while the id of a joining node is not yet confirmed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.net.node_client import ControllerChannel, RequestFailure
from moldau.core.protocol.messages.controller_registration import ControllerRegistrationRequest

WAIT_MS = 30_000
RETRY_MS = 1000


@dataclass(eq=False, repr=False)
class ControllerRegistrationManager:
    """Keeps this node's controller registered with the active controller.

    `image_changed` must be called for every metadata image. `later(delay_ms, callback)` schedules a call.
    """

    request: ControllerRegistrationRequest
    channel: ControllerChannel
    later: Callable[[int, Callable[[], None]], None]
    is_deferred: Callable[[], bool]
    in_flight: bool = False
    known: bool = False

    def image_changed(self, image: MetadataImage, _before: MetadataImage) -> None:
        """Register this controller with the active controller if the new metadata lacks its registration."""
        registration = image.kept.get(("controller", self.request.controller_id))
        self.known = registration is not None and registration.incarnation_id == self.request.incarnation_id
        self._register()

    def _register(self) -> None:
        if self.known or self.in_flight or self.is_deferred():
            return
        self.in_flight = True
        self.channel.ask(self.request, self._on_response, WAIT_MS)

    def _on_response(self, outcome: Any) -> None:
        failed = isinstance(outcome, RequestFailure) or outcome.error_code
        self.later(RETRY_MS if failed else WAIT_MS, self._again)

    def _again(self) -> None:
        """Register again if the metadata still lacks this controller.

        This method is called with a delay even after a successful registration, because the updated metadata arrives
        later than the response.
        """
        self.in_flight = False
        self._register()
