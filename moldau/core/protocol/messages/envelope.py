"""Envelope (API key 58): a client's request that a broker forwards to the active controller. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import int16, message, octets


@message("request", 58, "0", flexible="0+")
class EnvelopeRequest:
    """The embedded request with its header, and the client's principal and IP address."""

    request_data: bytes = octets()
    request_principal: bytes | None = octets(nullable="0+")
    client_host_address: bytes = octets()


@message("response", 58, "0", flexible="0+")
class EnvelopeResponse:
    """The embedded response with its header, or an error of the envelope itself."""

    response_data: bytes | None = octets(nullable="0+", default=None)
    error_code: int = int16()
