"""Registers this node's controller, with its listeners and supported features, at the active controller.

It registers whenever the metadata lacks this process's incarnation id. Registration is deferred in a single-node
cluster, and while the id of a joining node is not yet confirmed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.net.node_client import ControllerChannel, RequestFailure
from moldau.core.protocol.messages.controller_registration import ControllerRegistrationRequest

WAIT_MS = 30_000
RETRY_MS = 1000


class ControllerRegistrationManager:
    """Keeps this node's controller registered with the active controller.

    `image_changed` must be called for every metadata image. `later(delay_ms, callback)` schedules a call.
    """

    def __init__(
        self,
        request: ControllerRegistrationRequest,
        channel: ControllerChannel,
        later: Callable[[int, Callable[[], None]], None],
        is_deferred: Callable[[], bool],
    ) -> None:
        self._request = request
        self._channel = channel
        self._later = later
        self._is_deferred = is_deferred
        self._in_flight = False
        self._known = False

    def image_changed(self, image: MetadataImage, _before: MetadataImage) -> None:
        registration = image.kept.get(("controller", self._request.controller_id))
        self._known = registration is not None and registration.incarnation_id == self._request.incarnation_id
        self._register()

    def _register(self) -> None:
        if self._known or self._in_flight or self._is_deferred():
            return
        self._in_flight = True
        self._channel.ask(self._request, self._on_response, WAIT_MS)

    def _on_response(self, outcome: Any) -> None:
        failed = isinstance(outcome, RequestFailure) or outcome.error_code
        self._later(RETRY_MS if failed else WAIT_MS, self._again)

    def _again(self) -> None:
        """Register again if the metadata still lacks this controller.

        This call is delayed even after a success, because the metadata arrives after the response.
        """
        self._in_flight = False
        self._register()
