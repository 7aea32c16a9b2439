"""The section `tenants` declares each tenant's administrators, limits and shared topics.

    [tenants.red]
    admins = ["admin", "Group:red-ops"]
    partitions = 200
    storage = "50GiB"
    topic-max = {"retention.ms" = 604800000}
    shares = [{topic = "orders", with = "blue", as = "red-orders"}]

- The limits, `topic-min` and `topic-max` are named like the flags of `moldau tenant`. `"unlimited"` removes a limit.
- Limits change before topics do, so one file can raise a limit and use it. If the topics exceed the limits, nothing is
  applied. In this check, a topic without `partitions` counts as one partition.
- `suspended = true` suspends the tenant. `external-logins = true` accepts credentials that an earlier tenant of the
  same name may have left.
- A shared topic must exist or be declared. With `--prune`, a share's name can move to another topic.
- The cluster's operator uses full names, as in `[topics."red.orders"]` and `[users."red/admin"]`. A tenant's
  administrator uses the tenant's own names, and can apply, prune and export only inside the tenant.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from moldau.client.admin.tenant_limits import LIMITS, UNLIMITED, admins_text, full_name_problem, parse_bound
from moldau.client.admin.tenants import TenantDescription
from moldau.client.declarative.documents import DocumentTable, text_of, texts
from moldau.client.declarative.items import (
    SHARE,
    TENANT,
    TENANT_SETTING,
    DeclaredState,
    InvalidDeclaration,
    ItemKey,
    ItemValue,
    TenantState,
)
from moldau.security.tenants.settings import ADMINS, EXTERNAL_LOGINS, SUSPENDED, TOPIC_MAX, TOPIC_MIN
from moldau.security.tenants.tenant import NAME_SEPARATOR, Tenant, tenant_name_problem

_BOUNDS = {"topic-min": TOPIC_MIN, "topic-max": TOPIC_MAX}
_NAMES = {limit.setting: limit.name for limit in LIMITS}
_SWITCHES = {SUSPENDED: "suspended", EXTERNAL_LOGINS: "external-logins"}  # their names, by setting
_KEYS = ", ".join([ADMINS, *_NAMES.values(), *_BOUNDS, *_SWITCHES.values(), "shares"])


def declare_tenant(name: str, table: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Raises InvalidDeclaration."""
    if (problem := tenant_name_problem(name)) is not None:
        raise InvalidDeclaration(f"{source}: tenants: {problem}")
    wanted.add(ItemKey(TENANT, name), TenantState(), source)
    for key, value in _settings(name, table).items():
        wanted.add(ItemKey(TENANT_SETTING, name, key), value, source)
    for row in table.rows("shares"):
        share = DocumentTable(row, f"{table.where}: shares")
        topic, reader = share.text("topic"), share.text("with")
        alias = share.text("as", topic)
        share.end("topic, with, as")
        if not topic or not reader:
            raise InvalidDeclaration(f"{share.where}: a share needs `topic` and `with`")
        wanted.add(ItemKey(SHARE, reader, alias), Tenant(name=name).stored_name(topic), source)
    table.end(_KEYS)


def _settings(tenant: str, table: DocumentTable) -> dict[str, str]:
    found: dict[str, str] = {}
    if table.left.get(ADMINS) is not None:
        admins = [text_of(each, f"{table.where}: {ADMINS}") for each in table.rows(ADMINS)]
        for each in admins:
            if (problem := full_name_problem(tenant, each)) is not None:
                raise InvalidDeclaration(f"{table.where}: {ADMINS}: {problem}")
        found[ADMINS] = admins_text(admins)
    for limit in LIMITS:
        if text := table.text(limit.name):
            found[limit.setting] = _number(text, limit.parse, f"{table.where}: {limit.name}")
    for name, prefix in _BOUNDS.items():
        bounds = table.table(name)
        for key, text in texts(bounds.left, bounds.where).items():
            found[prefix + key] = _number(text, partial(parse_bound, key), f"{bounds.where}: {key}")
    for setting, name in _SWITCHES.items():
        if text := table.text(name):
            if text not in ("true", "false"):
                raise InvalidDeclaration(f"{table.where}: {name}: {text} is neither true nor false")
            found[setting] = text
    table.take(ADMINS)
    return found


def _number(text: str, parse: Callable[[str], int], where: str) -> str:
    try:
        return text if text == UNLIMITED else str(parse(text))
    except ValueError as error:
        raise InvalidDeclaration(f"{where}: {error}") from None


def tenant_items(tenants: Iterable[TenantDescription]) -> dict[ItemKey, ItemValue]:
    found: dict[ItemKey, ItemValue] = {}
    for each in tenants:
        tenant = each.tenant
        found[ItemKey(TENANT, each.name)] = TenantState(tenant.id, tenant.deleting)
        for key, value in each.settings.items():
            if key in _NAMES or key in _SWITCHES or key.startswith((TOPIC_MIN, TOPIC_MAX)):
                found[ItemKey(TENANT_SETTING, each.name, key)] = value
        if ADMINS in each.settings:
            found[ItemKey(TENANT_SETTING, each.name, ADMINS)] = admins_text(list(tenant.admins))
        for alias, topic in tenant.shares.items():
            found[ItemKey(SHARE, each.name, alias)] = topic
    return found


def tenant_tables(items: Mapping[ItemKey, ItemValue]) -> dict[str, dict[str, Any]]:
    """The section for these items."""
    tables: dict[str, dict[str, Any]] = {key.name: {} for key in sorted(items) if key.kind == TENANT}
    for key in sorted(each for each in items if each.kind == TENANT_SETTING):
        table, value = tables.setdefault(key.name, {}), str(items[key])
        if key.part == ADMINS:
            table[ADMINS] = value.splitlines()
        elif key.part in _SWITCHES:
            table[_SWITCHES[key.part]] = value == "true"
        elif key.part in _NAMES:
            table[_NAMES[key.part]] = int(value)
        else:
            name, prefix = next(each for each in _BOUNDS.items() if key.part.startswith(each[1]))
            table.setdefault(name, {})[key.part.removeprefix(prefix)] = int(value)
    for key in sorted(each for each in items if each.kind == SHARE):
        owner, _, topic = str(items[key]).partition(NAME_SEPARATOR)
        tables.setdefault(owner, {}).setdefault("shares", []).append({"topic": topic, "with": key.name, "as": key.part})
    return tables
