"""PLAIN users, OAuth tokens and certificates outlive their tenant, so brokers keep rejecting them.

Deleting `red` adds it to the cluster-wide setting `moldau.deleted.tenants`, which keeps the last 900 names. A login as
`red/alice` becomes an ordinary user only after you remove `red` from that list, or create a SCRAM user `red/alice`.

A tenant that is created with a listed name, or while the list is full, accepts only its own SCRAM users and delegation
tokens. Revoke the old credentials, and then run `moldau tenant alter red --external-logins`. `moldau tenant create` has
the same option.
"""

from __future__ import annotations

from moldau.core.metadata.security import scram
from moldau.core.server.dispatch.services import ClientIdentity
from moldau.security.tenants.logins import deleted_tenant_problem


def leftover_problem(ctx: ClientIdentity, principal: str) -> str:
    """Why it is rejected; empty if it is not. The tenant's SCRAM users went with it, so one that exists is new."""
    problem = deleted_tenant_problem(ctx.image.tenants, ctx.services.config.deleted_tenants, principal)
    return "" if not problem or scram.exists(ctx.image, principal.partition(":")[2]) else problem
