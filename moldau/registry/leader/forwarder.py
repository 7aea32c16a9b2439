"""Forwards write requests unchanged to the leader."""

from __future__ import annotations

import threading
from collections.abc import Mapping

from moldau.registry.errors import FORWARDING_FAILED, RegistryError
from moldau.serialization.registry_client import (
    RegistryClient,
    RegistryNotListening,
    RegistryUnreachable,
    RegistryUntrusted,
)
from moldau.worker.rest import RestRequest, RestResponse

FORWARDED = "X-Moldau-Forwarded"  # marks a forwarded request, so that it is not forwarded again
OFFSET = "X-Moldau-Offset"  # the offset in the schemas topic at which the write is visible
NOT_LEADING = "X-Moldau-Not-Leading"
FORWARDED_HEADERS = ("Authorization", "Accept", "Content-Type", "Confluent-Accept-Unknown-Properties")
TIMEOUT_S = 30.0
_FAILED = "Forwarding to the leader failed"


class LeaderForwarder:
    """Forwards requests to the leader, from any thread. `cas` holds the CAs that are trusted for HTTPS."""

    def __init__(self, cas: Mapping[str, str] | None = None) -> None:
        self._cas = cas
        self._address = ""
        self._client: RegistryClient | None = None
        self._lock = threading.Lock()

    def forward(self, address: str, request: RestRequest) -> tuple[RestResponse, int] | None:
        """Send a request to the leader, and return its response and the offset at which the write is visible.

        Return None if nothing was executed, because that registry is not listening or no longer leads. Raise
        RegistryError for other failures.
        """
        headers = {name: request.headers[name] for name in FORWARDED_HEADERS if name in request.headers}
        headers[FORWARDED] = "true"
        try:
            response = self._to(address).exchange(request.method, request.target, request.body, headers)
        except RegistryUntrusted as error:
            raise RegistryError(FORWARDING_FAILED, f"{_FAILED}: {error}") from None
        except RegistryNotListening:
            return None
        except RegistryUnreachable as error:
            raise RegistryError(FORWARDING_FAILED, f"{_FAILED}; retry the request: {error}") from None
        if NOT_LEADING in response.headers:
            return None
        offset = response.headers.get(OFFSET, "")
        passed = {name: response.headers[name] for name in ("WWW-Authenticate",) if name in response.headers}
        reply = RestResponse(
            response.body, response.status, response.headers.get("Content-Type", "application/json"), passed
        )
        return reply, int(offset) if offset.isdecimal() else 0

    def close(self) -> None:
        with self._lock:
            if self._client is not None:
                self._client.close()

    def _to(self, address: str) -> RegistryClient:
        """Return a client for `address`, replacing the cached client if the leader has changed."""
        with self._lock:
            if self._client is None or self._address != address:
                if self._client is not None:
                    self._client.close()
                self._client = RegistryClient(address, cas=self._cas, timeout_s=TIMEOUT_S)
                self._address = address
            return self._client
