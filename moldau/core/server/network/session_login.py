"""Binds a connection to its principal's tenant, and detects when its login is no longer valid."""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.server.dispatch.api_registry import DispatchTable
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.logins import login_events
from moldau.core.server.dispatch.logins.deleted_tenants import leftover_problem
from moldau.security.tenants.authorizer import TenantAuthorizer
from moldau.security.tenants.logins import external_login_problem, login_problem


class SessionLogin:
    """The tenant and certificate of one connection. Its methods raise PermissionError to reject a client."""

    __slots__ = ("_certificate_ends_ms", "_ctx", "_tenant_id")

    def __init__(self, ctx: RequestContext) -> None:
        self._ctx = ctx
        self._tenant_id: str | None = None
        self._certificate_ends_ms = 0  # wall-clock expiry of the client certificate; 0 if there is none

    def accept_certificate(self, ends_ms: int, principal: str | None, tenant: str | None) -> None:
        """Record a client certificate's expiry. If the certificate names a principal, log in as that principal."""
        self._certificate_ends_ms = ends_ms
        if principal is None:
            return
        ctx = self._ctx
        problem = login_problem(ctx.image.tenants, principal, tenant) or leftover_problem(ctx, principal)
        if not problem and ctx.authentication is None:
            problem = external_login_problem(ctx.image.tenants, principal)
        if problem:
            login_events.login_failed(ctx, "TLS", problem, principal.partition(":")[2])
            raise PermissionError(problem)
        login_events.tls_login_succeeded(ctx, principal)

    def certificate_rejected(self, why: str) -> None:
        """Audit a failed TLS client authentication."""
        login_events.login_failed(self._ctx, "TLS", why)

    @property
    def certificate_has_expired(self) -> bool:
        return 0 < self._certificate_ends_ms < self._ctx.clock.wall_ms()

    def enter_tenant(self, mute: Callable[[int], None]) -> DispatchTable | None:
        """Bind the connection to its principal's tenant after a login, and return the tenant's dispatch table.

        Return None if the principal has no tenant.
        """
        ctx = self._ctx
        tenant = ctx.tenant
        table_of = ctx.services.tenant_table
        authorizer = ctx.services.authorizer
        if tenant is None:
            # While a controller starts, its authorizer uses all metadata on disk, including records that may be
            # uncommitted. The authorizer may therefore know a tenant that this node has not loaded yet.
            if isinstance(authorizer, TenantAuthorizer) and authorizer.confines(ctx.principal):
                raise PermissionError(f"{ctx.principal} belongs to a tenant that this node has not loaded yet")
            self._tenant_id = None
            return None
        if table_of is None or ctx.on_controller_listener:
            raise PermissionError(f"{ctx.principal} belongs to a tenant, and tenants cannot use this listener")
        if authorizer is None:
            raise PermissionError(f"{ctx.principal} belongs to a tenant, and tenants need authorizer.class.name")
        self._join_account(mute)
        self._tenant_id = tenant.id
        return table_of(tenant)

    def _join_account(self, mute: Callable[[int], None]) -> None:
        """Count this connection for its tenant, once. Raise PermissionError if the tenant has too many."""
        ctx = self._ctx
        account = ctx.find_account()
        if account is None or ctx.account is not None:
            return
        # Skip the check for a SASL client. It was already checked and throttled during its login, when it could still
        # be sent an error message.
        problem = account.connection_problem() if ctx.authentication is None else None
        if problem is not None:
            raise PermissionError(problem)
        ctx.account = account
        account.connections += 1
        mute(account.login() if ctx.authentication is None else ctx.authentication.throttle_ms)

    def tenant_problem(self) -> str:
        """Return why the connection must close after a change of tenants, or an empty string."""
        authentication = self._ctx.authentication
        tenant = self._ctx.tenant
        if authentication is not None and not authentication.authenticated:
            return ""
        # With a different tenant, the same topic and group names would now refer to other resources.
        if (None if tenant is None else tenant.id) != self._tenant_id:
            return f"the tenant of {self._ctx.principal} was created or deleted"
        if tenant is not None and tenant.suspended:
            return f"the tenant {tenant.name} is suspended"
        if tenant is not None and not tenant.external_logins and (not authentication or authentication.is_external):
            return f"the tenant {tenant.name} no longer accepts external logins"
        return ""

    def close(self) -> None:
        """Stop counting the connection for its tenant."""
        if self._ctx.account is not None:
            self._ctx.account.connections -= 1
