"""Describe and alter client quotas. Rejections are raised as KafkaError."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from moldau.client.config import Connection
from moldau.client.errors import checked, raise_for_error
from moldau.client.net.broker_pool import ask_cluster
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)

Entity = Mapping[str, str | None]  # maps user, client-id or ip to a name, or to None for the default


@dataclass(frozen=True, slots=True)
class ClientQuota:
    """One limit of one entity."""

    entity: Entity
    key: str
    value: float


def quotas(connection: Connection) -> list[ClientQuota]:
    response = checked(ask_cluster(connection, DescribeClientQuotasRequest(), DescribeClientQuotasResponse))
    return [
        ClientQuota({part.entity_type: part.entity_name for part in entry.entity}, value.key, value.value)
        for entry in response.entries or ()
        for value in entry.values
    ]


def alter_quotas(connection: Connection, entity: Entity, changes: Mapping[str, float | None]) -> None:
    """Set quotas of an entity. A value of None removes the quota."""
    parts = [AlterEntityData(kind, name) for kind, name in entity.items()]
    ops = [OpData(key, value or 0.0, value is None) for key, value in changes.items()]
    request = AlterClientQuotasRequest([AlterEntryData(parts, ops)])
    response = ask_cluster(connection, request, AlterClientQuotasResponse)
    for entry in response.entries:
        raise_for_error(entry.error_code, entry.error_message)
