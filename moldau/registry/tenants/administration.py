"""Operators can read a tenant's schemas by id, or as `red.orders-value`, if they may read the topic.

These routes need `describe-configs` on the cluster, and the last one needs `alter`:

| Route | Purpose |
|---|---|
| `GET /tenants` | the subjects and bytes of each tenant, and whether it was deleted |
| `/tenants/NAME/...` | the whole API for one tenant, with the ACLs of the full names; works as a registry URL |
| `DELETE /tenants/NAME` | removes what deleted tenants of that name have left; repeat it until `remaining` is 0 |

Until that request, a deleted tenant's schemas stay in `_schemas`. Nobody can read them through the registry, not even a
new tenant with the same name.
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
    require_operator(asked)
    asked.caller.require_cluster(AclOperation.DESCRIBE_CONFIGS, "the list of tenants needs")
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
    """Delete records of the deleted tenants with a name. `remaining` says whether the request must be repeated."""
    require_operator(asked)
    asked.caller.require_cluster(AclOperation.ALTER, "deleting a tenant's schemas needs")
    name = asked.request.path["name"]
    known = [key for key in list(asked.state.tenants) if key.name == name]
    current = directory.named(name) if known else None
    deleted = [key for key in known if current is None or key != key_of(current)]
    if not deleted:
        raise errors.RegistryError(404, f"No deleted tenant named {name[:100]} has schemas")
    return writes.write(asked, partial(_purge, deleted))


def _purge(tenants: list[TenantKey], view: RegistryView) -> RegistryDecision:
    sizes = {key: len(view.state.of_tenant(key).sizes) for key in tenants}
    records, count = purge(max(sizes, key=sizes.__getitem__), view)
    return RegistryDecision(records, {"deleted": count, "remaining": sum(sizes.values()) - count})
