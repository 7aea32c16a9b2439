"""The tenant pages. "Tenants" shows all tenants to an operator, and "Limits" shows a tenant its own usage."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, NamedTuple

from starlette.responses import Response

from moldau.client.admin.tenants import TenantDescription, TenantsUnsupported, describe_tenant, list_tenants
from moldau.client.config import Connection
from moldau.console.errors import PageError
from moldau.console.page import Audience, ConsolePage, PageContext
from moldau.console.rendering.tables import paginate
from moldau.security.acl import AclOperation
from moldau.security.tenants.settings import LIMITS
from moldau.security.tenants.tenant import NAME_SEPARATOR

PAGE = ConsolePage("/tenants", "Tenants", needs=AclOperation.DESCRIBE_CONFIGS, audience=Audience.OPERATORS)
OWN_PAGE = ConsolePage("/limits", "Limits", needs=AclOperation.DESCRIBE_CONFIGS, audience=Audience.TENANTS)
NEAR = 0.8  # usage above this fraction of a limit is highlighted; the alert rules use the same value
TITLES = {
    "max.partitions": "Partitions",
    "max.storage.bytes": "Storage",
    "max.remote.storage.bytes": "Remote storage",
    "max.produce.bytes.per.second": "Produce rate",
    "max.fetch.bytes.per.second": "Fetch rate",
    "max.request.percentage": "Request time",
    "max.connections": "Connections",
    "max.groups": "Groups",
    "max.producer.ids": "Producer ids",
}
LISTED = ("max.partitions", "max.storage.bytes", "max.produce.bytes.per.second", "max.connections")
COLUMNS = ("name", "state", "fullest", "shares_in", "shares_out", *LISTED)


class LimitUsage(NamedTuple):
    """A tenant's usage of one limit.

    `limit` is None if there is no limit. `rejections` and `throttled_s` can decrease, because each broker resets its
    counters when it restarts.
    """

    setting: str
    title: str
    used: float
    limit: int | None
    rejections: int
    throttled_s: float
    is_known: bool = True  # False if the brokers do not report this usage; `used` is then 0

    @property
    def fraction(self) -> float | None:
        if self.limit is None:
            return None
        return self.used / self.limit if self.limit else 1.0


def limit_usage(described: TenantDescription) -> dict[str, LimitUsage]:
    """Return a tenant's usage of each limit, keyed by the limit's setting."""
    limits = described.tenant.limits
    return {
        setting: LimitUsage(
            setting,
            TITLES[setting],
            float(described.usage.get(setting.removeprefix("max."), 0)),
            getattr(limits, field),
            int(described.usage.get(f"rejections.{setting}", 0)),
            int(described.usage.get(f"throttle.ms.{setting}", 0)) / 1000,
            setting.removeprefix("max.") in described.usage,
        )
        for setting, field in LIMITS.items()
    }


def _all(connection: Connection) -> list[TenantDescription] | None:
    """Return all tenants, or None if the cluster does not support tenants."""
    try:
        return list_tenants(connection)
    except TenantsUnsupported:
        return None


def _row(described: TenantDescription, shares_out: int) -> dict[str, Any]:
    """Return a tenant's row for the list of tenants. `shares_out` counts the shares of its topics."""
    usage = limit_usage(described)
    limited = (entry for entry in usage.values() if entry.limit is not None and entry.is_known)
    fullest = max(limited, key=lambda limit: limit.fraction or 0.0, default=None)
    return {
        "name": described.name,
        "state": described.state,
        "usage": usage,
        "fullest": None if fullest is None else fullest.fraction,
        "fullest_limit": fullest,
        "shares_in": len(described.tenant.shares),
        "shares_out": shares_out,
        **{setting: usage[setting].used for setting in LISTED},
    }


@PAGE.get("/tenants")
def show(context: PageContext) -> Response:
    """Show every tenant with its state and the limit that it is closest to."""
    if context.login.tenant:
        return show_own(context)
    tenants = context.showing(context.login.cached("tenants", _all))
    q = context.query.get("q", "")
    owners = Counter(name.partition(NAME_SEPARATOR)[0] for row in tenants or () for name in row.tenant.shares.values())
    rows = [_row(tenant, owners[tenant.name]) for tenant in tenants or () if q.lower() in tenant.name]
    return context.page(
        "tenants.html",
        supported=tenants is not None,
        page=paginate(rows, context.query, "name", COLUMNS),
        listed={setting: TITLES[setting] for setting in LISTED},
        near=NEAR,
        q=q,
    )


@PAGE.get("/tenants/{tenant}")
def show_one(context: PageContext) -> Response:
    """Show one tenant's limits and shared topics. A tenant's user always gets its own tenant."""
    if context.login.tenant:
        return show_own(context)
    name = context.params["tenant"]
    tenants = context.showing(context.login.cached("tenants", _all))
    selected = next((tenant for tenant in tenants or () if tenant.name == name), None)
    if selected is None:
        raise PageError(f"There is no tenant named {name[:100]!r}.", 404)
    readers = [
        (stored.removeprefix(selected.tenant.prefix), reader.name, alias)
        for reader in tenants or ()
        for alias, stored in reader.tenant.shares.items()
        if stored.partition(NAME_SEPARATOR)[0] == name
    ]
    return _details(context, selected, sorted(readers))


@OWN_PAGE.get("/limits")
def show_own(context: PageContext) -> Response:
    """Show the limits of the user's own tenant. An operator gets the list of tenants instead."""
    name = context.login.tenant
    if not name:
        return show(context)
    tenant = context.showing(context.login.cached("own tenant", lambda connection: describe_tenant(connection, name)))
    return _details(context, tenant, ())


def _details(context: PageContext, described: TenantDescription, readers: Sequence[tuple[str, str, str]]) -> Response:
    """Render a tenant's page. `readers` has (topic, reading tenant, alias) for each topic that it shares."""
    return context.page(
        "tenant.html",
        found=described,
        tenant=described.tenant,
        usage=limit_usage(described).values(),
        readers=readers,
        near=NEAR,
    )
