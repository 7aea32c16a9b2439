"""UnregisterBroker (API key 64): removes a broker from the cluster permanently. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import EXTENSION_TAGS_FROM, boolean, int16, int32, message, string


@message("request", 64, "0", flexible="0+")
class UnregisterBrokerRequest:
    broker_id: int = int32(entity="brokerId")
    only_if_drained: bool = boolean(tag=EXTENSION_TAGS_FROM)  # A Moldau extension, which Apache Kafka ignores.


@message("response", 64, "0", flexible="0+")
class UnregisterBrokerResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
