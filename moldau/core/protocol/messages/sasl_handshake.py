"""SaslHandshake (API key 17): selects a SASL mechanism. Declarations only.

After version 0, the client sends raw SASL tokens. After version 1, it sends SaslAuthenticate requests.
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
