"""In the console, **Tenants** shows every tenant to an operator, and **Limits** shows a tenant's user its own usage.

- **Limits** needs `describe-configs` on the virtual cluster.
- The audit log, reassignments and changes to brokers are only for operators.
- Suspending or deleting a tenant logs its users out.
- Masking rules match both `orders` and `red.orders`. A shared topic needs its own rule.
- The services of `--connect`, `--program` and `--projection` are shown to operators, and to the tenant in the console's
  own `sasl.username`. `--tenant-service` names the services of other tenants.
"""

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
NEAR = 0.8  # of a limit, as in the alert rules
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
    """`limit` is None if there is none. Rejections and throttling count from the start of each broker."""

    setting: str
    title: str
    used: float
    limit: int | None
    rejections: int
    throttled_s: float
    is_known: bool = True  # otherwise `used` is 0

    @property
    def fraction(self) -> float | None:
        if self.limit is None:
            return None
        return self.used / self.limit if self.limit else 1.0


def limit_usage(found: TenantDescription) -> dict[str, LimitUsage]:
    """By setting."""
    limits = found.tenant.limits
    return {
        setting: LimitUsage(
            setting,
            TITLES[setting],
            float(found.usage.get(setting.removeprefix("max."), 0)),
            getattr(limits, field),
            int(found.usage.get(f"rejections.{setting}", 0)),
            int(found.usage.get(f"throttle.ms.{setting}", 0)) / 1000,
            setting.removeprefix("max.") in found.usage,
        )
        for setting, field in LIMITS.items()
    }


def _all(connection: Connection) -> list[TenantDescription] | None:
    """None if the cluster does not support tenants."""
    try:
        return list_tenants(connection)
    except TenantsUnsupported:
        return None


def _row(found: TenantDescription, shares_out: int) -> dict[str, Any]:
    usage = limit_usage(found)
    limited = (each for each in usage.values() if each.limit is not None and each.is_known)
    fullest = max(limited, key=lambda limit: limit.fraction or 0.0, default=None)
    return {
        "name": found.name,
        "state": found.state,
        "usage": usage,
        "fullest": None if fullest is None else fullest.fraction,
        "fullest_limit": fullest,
        "shares_in": len(found.tenant.shares),
        "shares_out": shares_out,
        **{setting: usage[setting].used for setting in LISTED},
    }


@PAGE.get("/tenants")
def show(context: PageContext) -> Response:
    """Every tenant with its state and the limit that it is closest to."""
    if context.login.tenant:
        return show_own(context)
    found, age_s, problem = context.login.cached("tenants", _all)
    q = context.query.get("q", "")
    owners = Counter(name.partition(NAME_SEPARATOR)[0] for each in found or () for name in each.tenant.shares.values())
    rows = [_row(each, owners[each.name]) for each in found or () if q.lower() in each.name]
    return context.page(
        "tenants.html",
        age_s=age_s,
        problem=problem,
        supported=found is not None,
        page=paginate(rows, context.query, "name", COLUMNS),
        listed={setting: TITLES[setting] for setting in LISTED},
        near=NEAR,
        q=q,
    )


@PAGE.get("/tenants/{tenant}")
def show_one(context: PageContext) -> Response:
    if context.login.tenant:
        return show_own(context)
    name = context.params["tenant"]
    every, age_s, problem = context.login.cached("tenants", _all)
    found = next((each for each in every or () if each.name == name), None)
    if found is None:
        raise PageError(f"There is no tenant named {name[:100]!r}.", 404)
    readers = [
        (stored.removeprefix(found.tenant.prefix), each.name, alias)
        for each in every or ()
        for alias, stored in each.tenant.shares.items()
        if stored.partition(NAME_SEPARATOR)[0] == name
    ]
    return _details(context, found, sorted(readers), age_s, problem)


@OWN_PAGE.get("/limits")
def show_own(context: PageContext) -> Response:
    name = context.login.tenant
    if not name:
        return show(context)
    found, age_s, problem = context.login.cached("own tenant", lambda connection: describe_tenant(connection, name))
    return _details(context, found, (), age_s, problem)


def _details(
    context: PageContext, found: TenantDescription, readers: Sequence[tuple[str, str, str]], age_s: float, problem: str
) -> Response:
    """`readers`: topic, tenant and alias of each topic that others read."""
    return context.page(
        "tenant.html",
        age_s=age_s,
        problem=problem,
        found=found,
        tenant=found.tenant,
        usage=limit_usage(found).values(),
        readers=readers,
        near=NEAR,
    )
