"""AlterClientQuotas (API key 49): sets and removes client quotas. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, boolean, float64, int16, int32, message, string, struct


@struct(name="EntityData")
class AlterEntityData:
    entity_type: str = string()
    entity_name: str | None = string(nullable="0+")


@struct
class OpData:
    key: str = string()
    value: float = float64()
    remove: bool = boolean()


@struct(name="EntryData")
class AlterEntryData:
    entity: list[AlterEntityData] = array(AlterEntityData)
    ops: list[OpData] = array(OpData)


@message("request", 49, "0-1", flexible="1+")
class AlterClientQuotasRequest:
    """The quotas to set or remove, per entity."""

    entries: list[AlterEntryData] = array(AlterEntryData)
    validate_only: bool = boolean()


@struct(name="EntryData")
class AlterResponseEntryData:
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
    entity: list[AlterEntityData] = array(AlterEntityData)


@message("response", 49, "0-1", flexible="1+")
class AlterClientQuotasResponse:
    throttle_time_ms: int = int32()
    entries: list[AlterResponseEntryData] = array(AlterResponseEntryData)
