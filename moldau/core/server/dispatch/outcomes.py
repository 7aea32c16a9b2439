"""The two ways in which a handler can end a request without a response."""

from __future__ import annotations

from moldau.core.base.errors import MoldauError


class NoResponse:
    """What a handler returns when the client expects nothing (Produce with acks=0)."""


class CloseConnection(MoldauError):
    """Raised to close the connection, which is how Kafka rejects a request if no response can carry the error."""


NO_RESPONSE = NoResponse()
