"""Rejects logins with credentials that belonged to a deleted tenant.

PLAIN users, OAuth tokens and certificates are stored outside the metadata, so they outlive their tenant. The
cluster-wide setting `moldau.deleted.tenants` therefore keeps the names of deleted tenants.
"""

from __future__ import annotations

from moldau.core.metadata.security import scram
from moldau.core.server.dispatch.services import ClientIdentity
from moldau.security.tenants.logins import deleted_tenant_problem


def leftover_problem(ctx: ClientIdentity, principal: str) -> str:
    """Return a reason to reject the principal if its tenant was deleted, and "" otherwise.

    A principal that exists as a SCRAM user is accepted. A tenant's SCRAM users are deleted with the tenant, so this
    user must have been created afterwards.
    """
    problem = deleted_tenant_problem(ctx.image.tenants, ctx.services.config.deleted_tenants, principal)
    return "" if not problem or scram.exists(ctx.image, principal.partition(":")[2]) else problem
