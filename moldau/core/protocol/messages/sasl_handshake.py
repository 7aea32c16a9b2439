"""SaslHandshake (API key 17): selects a SASL mechanism. Declarations only.

After a version 0 handshake, the client sends raw SASL tokens. After a version 1 handshake, it sends SaslAuthenticate
requests.
"""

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
