"""Handles the `/tenants` routes. Operators use them to see each tenant's stored data, and to purge deleted tenants.

A deleted tenant's schemas stay in `_schemas` until they are purged. Nobody can read them through the registry, not even
a new tenant with the same name.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.registry import errors
from moldau.registry.changes.schema_changes import RegistryDecision
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.rest.writes import WriteHandlers
from moldau.registry.store.tenant_records import TenantKey
from moldau.registry.store.topic import RegistryView
from moldau.registry.tenants.decisions import purge
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.routing import key_of, require_operator
from moldau.security.acl import AclOperation


def usage(directory: TenantDirectory, asked: RegistryRequest) -> Any:
    """Handle `GET /tenants`: list each tenant's subject count and stored bytes, and whether it was deleted."""
    require_operator(asked)
    asked.caller.require_cluster(AclOperation.DESCRIBE_CONFIGS, "the list of tenants")
    stored = dict(asked.state.tenants)
    current = set(map(key_of, directory.all())) if stored else set()
    return [
        {
            "tenant": key.name,
            "id": key.id,
            "deleted": key not in current,
            "subjects": len(stored[key].subjects()),
            "bytes": stored[key].stored_bytes,
        }
        for key in sorted(stored)
    ]


def purge_deleted(directory: TenantDirectory, writes: WriteHandlers, asked: RegistryRequest) -> Any:
    """Handle `DELETE /tenants/NAME`: remove a batch of records that belong to a deleted tenant of this name.

    The client repeats the request until `remaining` in the response is 0.
    """
    require_operator(asked)
    asked.caller.require_cluster(AclOperation.ALTER, "deleting a tenant's schemas")
    name = asked.request.path["name"]
    known = [key for key in list(asked.state.tenants) if key.name == name]
    current = directory.named(name) if known else None
    deleted = [key for key in known if current is None or key != key_of(current)]
    if not deleted:
        raise errors.RegistryError(404, f"No deleted tenant named {name[:100]} has schemas")
    return writes.write(asked, partial(_purge, deleted))


def _purge(tenants: list[TenantKey], view: RegistryView) -> RegistryDecision:
    """Return a batch of tombstones for the tenant with the most records, and the counts for the response."""
    sizes = {key: len(view.state.of_tenant(key).sizes) for key in tenants}
    records, count = purge(max(sizes, key=sizes.__getitem__), view)
    return RegistryDecision(records, {"deleted": count, "remaining": sum(sizes.values()) - count})
