"""SaslHandshake (API key 17): selects a mechanism. v0: raw tokens follow; v1: SaslAuthenticate. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, message, string


@message("request", 17, "0-1")
class SaslHandshakeRequest:
    mechanism: str = string()


@message("response", 17, "0-1")
class SaslHandshakeResponse:
    """The enabled mechanisms, regardless of the client's choice."""

    error_code: int = int16()
    mechanisms: list[str] = array(string())
