"""ControllerRegistration (API key 70): a controller registers with the active one. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.broker_registration import Feature as Feature
from moldau.core.protocol.messages.broker_registration import Listener as Listener
from moldau.core.protocol.schema import array, boolean, int16, int32, message, string, uuid


@message("request", 70, "0", flexible="0+")
class ControllerRegistrationRequest:
    controller_id: int = int32()
    incarnation_id: bytes = uuid()
    zk_migration_ready: bool = boolean()
    listeners: list[Listener] = array(Listener)
    features: list[Feature] = array(Feature)


@message("response", 70, "0", flexible="0+")
class ControllerRegistrationResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
