"""AlterClientQuotas v0-1: sets and removes client quotas. v1: flexible.

Each entity gets its own result, once the change is committed. If an entity occurs twice, its first entry is applied,
but its result is an error. An entity with a duplicate key is not altered.
Deviations: results are in request order. An ip must be a literal address or localhost, since names are not resolved.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal, code_and_message
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import map_pending, with_weight
from moldau.core.metadata.image.metadata_image import QuotaEntity
from moldau.core.metadata.security.client_quotas import QuotaAlteration, parts_of
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterResponseEntryData,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(AlterClientQuotasRequest)
def alter_client_quotas(
    ctx: RequestContext, request: AlterClientQuotasRequest, version: int
) -> AlterClientQuotasResponse | Pending[AlterClientQuotasResponse]:
    """Apply the quota changes through the controller, and return one result per entity."""
    wanted: dict[QuotaEntity, QuotaAlteration] = {}
    outcomes: dict[QuotaEntity, Refusal | None] = {}
    for entry in request.entries:
        names = {part.entity_type: part.entity_name for part in entry.entity}
        entity = frozenset(names.items())
        changes = {op.key: None if op.remove else op.value for op in entry.ops}
        if entity in outcomes or len(changes) < len(entry.ops):
            outcomes[entity] = _duplicate_entity(names)
        else:
            outcomes[entity] = None
            wanted[entity] = QuotaAlteration(list(names.items()), changes)

    def decided(outcome: list[Refusal | None] | Refusal) -> AlterClientQuotasResponse:
        refusals = [outcome] * len(wanted) if isinstance(outcome, Refusal) else outcome
        for entity, refusal in zip(wanted, refusals, strict=True):
            outcomes[entity] = outcomes[entity] or refusal
        return AlterClientQuotasResponse(entries=[_entry(*item) for item in outcomes.items()])

    altering = ctx.controller.alter_quotas(list(wanted.values()), validate_only=request.validate_only)
    return with_weight(map_pending(altering, decided), len(request.entries))


def _entry(entity: QuotaEntity, refusal: Refusal | None) -> AlterResponseEntryData:
    parts = [AlterEntityData(kind, name) for kind, name in parts_of(entity)]
    return AlterResponseEntryData(*code_and_message(refusal), parts)


def _duplicate_entity(names: dict[str, str | None]) -> Refusal:
    parts = ", ".join(f"{kind}={'null' if name is None else name}" for kind, name in sorted(names.items()))
    text = f"Ignoring duplicate entity ClientQuotaEntity(entries={{{parts}}})"
    return Refusal(ErrorCode.INVALID_REQUEST, text)
