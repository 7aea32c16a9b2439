"""Audit events for successful and failed logins. They never contain a password, proof or token."""

from __future__ import annotations

from typing import Any

from moldau.core.server.dispatch.services import ClientIdentity
from moldau.security.tenants.tenant import USER_SEPARATOR, tenant_of_principal

CLIENT_ID_MAX = 256  # characters


def login_succeeded(ctx: ClientIdentity, mechanism: str) -> None:
    """Record the login of `ctx.principal`."""
    trail = ctx.services.audit
    if trail is not None:
        fields = {**peer_fields(ctx), "mechanism": mechanism, "result": "success"}
        if ctx.principal_groups:
            fields["groups"] = sorted(ctx.principal_groups)
        trail.authenticated(ctx.client_host, fields, failed=False)


def tls_login_succeeded(ctx: ClientIdentity, principal: str) -> None:
    """Set and record the principal from a client certificate. Raises PermissionError while logins are blocked."""
    if not login_allowed(ctx):
        raise PermissionError("the audit log cannot be written")
    ctx.principal = principal
    login_succeeded(ctx, "TLS")


def login_allowed(ctx: ClientIdentity) -> bool:
    """False while the audit log is full and configured to block logins."""
    trail = ctx.services.audit
    return trail is None or not trail.full


def login_failed(ctx: ClientIdentity, mechanism: str, why: str, claimed: str | None = None) -> None:
    """Record a failed login. `claimed`: the existing user that the client claimed to be.

    An unknown user name is omitted, because it may be a password entered in the wrong field.
    """
    trail = ctx.services.audit
    if trail is not None:
        principal = None if claimed is None else f"User:{claimed}"
        fields = {
            **peer_fields(ctx),
            "principal": principal,
            **_tenant_field(ctx, principal or ""),
            "mechanism": mechanism,
            "result": "failure",
            "reason": why,
        }
        trail.authenticated(ctx.client_host, fields, failed=True)


def _tenant_field(ctx: ClientIdentity, principal: str) -> dict[str, str]:
    if USER_SEPARATOR not in principal:
        return {}
    tenant = tenant_of_principal(ctx.services.controller.image.tenants, principal)
    return {} if tenant is None else {"tenant": tenant.name}


def peer_fields(ctx: ClientIdentity) -> dict[str, Any]:
    """The client's identity and address, as event fields."""
    fields = {"principal": ctx.principal, "host": ctx.client_host, "listener": ctx.listener_name}
    fields |= _tenant_field(ctx, ctx.principal)
    return fields if ctx.client_id is None else {**fields, "client_id": ctx.client_id[:CLIENT_ID_MAX]}
