"""SaslAuthenticate (API key 36): carries one SASL message. Declarations only.

Version 1 adds the session lifetime (KIP-368).
"""

from __future__ import annotations

from moldau.core.protocol.schema import int16, int64, message, octets, string


@message("request", 36, "0-2", flexible="2+")
class SaslAuthenticateRequest:
    auth_bytes: bytes = octets()


@message("response", 36, "0-2", flexible="2+")
class SaslAuthenticateResponse:
    """The server's message; a `session_lifetime_ms` of 0 means no limit."""

    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
    auth_bytes: bytes = octets()
    session_lifetime_ms: int = int64("1+", ignorable=True)
