"""Rejects the principals that a deleted tenant leaves behind: its PLAIN users, tokens and certificates."""

from __future__ import annotations

from moldau.core.metadata.security import scram
from moldau.core.server.dispatch.services import ClientIdentity
from moldau.security.tenants.logins import deleted_tenant_problem


def leftover_problem(ctx: ClientIdentity, principal: str) -> str:
    """Why it is rejected; empty if it is not. The tenant's SCRAM users went with it, so one that exists is new."""
    problem = deleted_tenant_problem(ctx.image.tenants, ctx.services.config.deleted_tenants, principal)
    return "" if not problem or scram.exists(ctx.image, principal.partition(":")[2]) else problem
