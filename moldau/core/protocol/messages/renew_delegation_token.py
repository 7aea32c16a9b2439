"""RenewDelegationToken (API key 39): renews a delegation token (KIP-48). Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import int16, int32, int64, message, octets


@message("request", 39, "1-2", flexible="2+")
class RenewDelegationTokenRequest:
    hmac: bytes = octets()
    renew_period_ms: int = int64()


@message("response", 39, "1-2", flexible="2+")
class RenewDelegationTokenResponse:
    error_code: int = int16()
    expiry_timestamp_ms: int = int64()
    throttle_time_ms: int = int32()
