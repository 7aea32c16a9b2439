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
    """Set the connection's principal from its client certificate, and audit the login.

    Raise PermissionError while a full audit log blocks logins.
    """
    if not login_allowed(ctx):
        raise PermissionError("the audit log cannot be written")
    ctx.principal = principal
    login_succeeded(ctx, "TLS")


def login_allowed(ctx: ClientIdentity) -> bool:
    """Return False while the audit log is full and configured to block logins."""
    trail = ctx.services.audit
    return trail is None or not trail.full


def login_failed(ctx: ClientIdentity, mechanism: str, why: str, claimed: str | None = None) -> None:
    """Audit a failed login. `claimed` is the user name sent by the client, if that user exists.

    An unknown user name is omitted, because it may be a password entered in the wrong field.
    """
    trail = ctx.services.audit
    if trail is not None:
        principal = None if claimed is None else f"User:{claimed}"
        fields = {
            **peer_fields(ctx),
            "principal": principal,
            **_tenant_fields(ctx, principal or ""),
            "mechanism": mechanism,
            "result": "failure",
            "reason": why,
        }
        trail.authenticated(ctx.client_host, fields, failed=True)


def _tenant_fields(ctx: ClientIdentity, principal: str) -> dict[str, str]:
    """Return the fields `tenant` and `tenant_id` of an audit event, or no fields if the principal has no tenant."""
    if USER_SEPARATOR not in principal:
        return {}
    tenant = tenant_of_principal(ctx.services.controller.image.tenants, principal)
    return {} if tenant is None else {"tenant": tenant.name, "tenant_id": tenant.id}


def peer_fields(ctx: ClientIdentity) -> dict[str, Any]:
    """Return the client's identity and address as fields of an audit event."""
    fields = {"principal": ctx.principal, "host": ctx.client_host, "listener": ctx.listener_name}
    fields |= _tenant_fields(ctx, ctx.principal)
    return fields if ctx.client_id is None else {**fields, "client_id": ctx.client_id[:CLIENT_ID_MAX]}
