"""DescribeClientQuotas v0-1: lists the client quotas that match a filter. v1: flexible.

Entities and their quotas are in the same order as in Kafka, which is the iteration order of Java's HashMap.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.core.base.errors import Refusal
from moldau.core.base.java_order import java_order, map_hash, string_hash
from moldau.core.metadata.image.metadata_image import QuotaEntity
from moldau.core.metadata.security.client_quotas import parts_of, quota_filter
from moldau.core.protocol.messages.describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

CHANGES_TABLE = 16


@handles(DescribeClientQuotasRequest)
def describe_client_quotas(
    ctx: RequestContext, request: DescribeClientQuotasRequest, version: int
) -> DescribeClientQuotasResponse:
    components = [(part.entity_type, part.match_type, part.match) for part in request.components]
    wanted = quota_filter(components, strict=request.strict)
    if isinstance(wanted, Refusal):
        return DescribeClientQuotasResponse(error_code=wanted.code, error_message=wanted.message, entries=None)
    quotas = ctx.image.quotas
    entries = [
        EntryData(
            [EntityData(kind, name) for kind, name in parts_of(entity)],
            [ValueData(key, quotas[entity][key]) for key in _key_order(quotas[entity])],
        )
        for entity in java_order(quotas, _entity_hash)
        if wanted.matches(entity)
    ]
    return DescribeClientQuotasResponse(error_message="", entries=entries)


def _key_order(values: Iterable[str]) -> list[str]:
    """Sort quota keys in the order in which Kafka returns them.

    Kafka passes the keys through two HashMaps, the first with an initial capacity of 16.
    """
    return java_order(java_order(values, string_hash, CHANGES_TABLE), string_hash)


def _entity_hash(entity: QuotaEntity) -> int:
    """Return the Java hash code of a quota entity, which determines its position in Kafka's responses."""
    return 31 + map_hash(dict(entity))
