"""ExpireDelegationToken (API key 40): expires a delegation token (KIP-48). Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import int16, int32, int64, message, octets


@message("request", 40, "1-2", flexible="2+")
class ExpireDelegationTokenRequest:
    """The token's HMAC, and the time until it expires."""

    hmac: bytes = octets()
    expiry_time_period_ms: int = int64()


@message("response", 40, "1-2", flexible="2+")
class ExpireDelegationTokenResponse:
    error_code: int = int16()
    expiry_timestamp_ms: int = int64()
    throttle_time_ms: int = int32()
