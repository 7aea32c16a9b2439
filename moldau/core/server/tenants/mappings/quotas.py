"""Translates the client quota APIs between the names that a tenant sees and the stored names.

A tenant's quota for a client id is stored with an extra user component, which identifies the tenant. Quota entities are
therefore translated as a whole instead of field by field. `moldau.core.metadata.security.tenant_quotas` defines the
stored form.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.security.client_quotas import IP, SPECIFIED, USER, parts_of, quota_filter
from moldau.core.metadata.security.tenant_quotas import ANY_USER, DEFAULT_USER, Names, own_entity, stored_entity
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterResponseEntryData,
)
from moldau.core.protocol.messages.describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
)
from moldau.core.server.tenants.declarations import Serve, declare, then
from moldau.core.server.tenants.fields import changed
from moldau.core.server.tenants.partial_requests import rejecting
from moldau.core.server.tenants.scope import STRING_BYTES_MAX, TenantScope

NO_IP_QUOTAS = "IP quotas concern the whole cluster and are not available to a tenant."


def _names(entry: Any) -> Names:
    return {part.entity_type: part.entity_name for part in entry.entity}


def _with_entity(entry: Any, names: Names, part: type[Any]) -> Any:
    """Return a copy of a quota entry with a new entity, built from `names`. `part` is the class of its components."""
    return changed(entry, entity=[part(*pair) for pair in parts_of(frozenset(names.items()))])


def _describe(scope: TenantScope, request: DescribeClientQuotasRequest, serve: Serve) -> Any:
    """Serve a tenant's DescribeClientQuotas.

    Fetch all user quotas, and keep only the tenant's quotas. Convert the names to the form that the tenant sees. Then
    apply the client's filter.
    """
    components = [(part.entity_type, part.match_type, part.match) for part in request.components]
    wanted = quota_filter(components, strict=request.strict)
    if isinstance(wanted, Refusal):
        return serve(request)  # the handler rejects the invalid filter

    def own(answer: DescribeClientQuotasResponse) -> DescribeClientQuotasResponse:
        """Keep only the tenant's quotas that match the filter, and name them as the tenant sees them."""
        if answer.entries is None:
            return answer
        entries = [
            _with_entity(entry, names, EntityData)
            for entry in answer.entries
            if (names := own_entity(scope.tenant, _names(entry))) and wanted.matches(frozenset(names.items()))
        ]
        return changed(answer, entries=entries)

    return then(scope, serve(DescribeClientQuotasRequest([ComponentData(USER, SPECIFIED, None)], strict=False)), own)


def _unstorable(scope: TenantScope, entry: Any) -> AlterResponseEntryData | None:
    """Check whether a tenant may set a quota entry. Return the error result, or None if the entry is allowed."""
    names = _names(entry)
    user = names.get(USER) or ""
    if IP in names:
        return AlterResponseEntryData(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, NO_IP_QUOTAS, entry.entity)
    if user in (ANY_USER, DEFAULT_USER):
        text = f"The user name {user} is reserved. Use the default entity to set a quota for all users."
    elif len(scope.tenant.stored_user(user).encode(errors="replace")) > STRING_BYTES_MAX:
        text = f"The user name is longer than {STRING_BYTES_MAX} bytes, including the tenant's prefix."
    else:
        return None
    return AlterResponseEntryData(ErrorCode.INVALID_REQUEST, text, entry.entity)


def _alter(scope: TenantScope, request: AlterClientQuotasRequest, serve: Serve) -> Any:
    """Serve a tenant's AlterClientQuotas, mapping each entity to its stored form and back."""
    tenant = scope.tenant

    def own_row(row: AlterResponseEntryData) -> Any:
        """Convert the entity of an AlterClientQuotas result to the names that the tenant sees."""
        names = own_entity(tenant, _names(row))
        if names is None:
            return row  # an invalid entity was passed on unchanged, so there is nothing to map back
        if row.error_message and row.error_message.startswith("Ignoring duplicate entity"):
            # Shorten the message, because it would reveal the entity's stored form.
            row = changed(row, error_message="Ignoring duplicate entity")
        return _with_entity(row, names, AlterEntityData)

    def own(answer: AlterClientQuotasResponse) -> AlterClientQuotasResponse:
        return changed(answer, entries=[own_row(row) for row in answer.entries])

    entries = [_with_entity(entry, stored_entity(tenant, _names(entry)), AlterEntityData) for entry in request.entries]
    return then(scope, serve(changed(request, entries=entries)), own)


declare(DescribeClientQuotasRequest, plain="entity_type entity_name match key", inside=_describe)
declare(
    AlterClientQuotasRequest,
    plain="entity_type entity_name key",
    outside=rejecting("entries", "entries", _unstorable),
    inside=_alter,
)
