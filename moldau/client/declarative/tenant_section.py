"""Converts between declared items and the `tenants` section of the files for `moldau apply`.

    [tenants.red]
    admins = ["admin", "Group:red-ops"]
    partitions = 200
    storage = "50GiB"
    topic-max = {"retention.ms" = 604800000}
    shares = [{topic = "orders", with = "blue", as = "red-orders"}]

A share gives another tenant read access to a topic. A file declares the share under the tenant that owns the topic.
Internally, the share is keyed by the tenant that reads the topic.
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
_SWITCHES = {SUSPENDED: "suspended", EXTERNAL_LOGINS: "external-logins"}  # setting -> key in files
_KEYS = ", ".join([ADMINS, *_NAMES.values(), *_BOUNDS, *_SWITCHES.values(), "shares"])


def declare_tenant(name: str, table: DocumentTable, source: str, wanted: DeclaredState) -> None:
    """Add a tenant with its settings and shares to `wanted`. Raise InvalidDeclaration if the table is invalid."""
    if (problem := tenant_name_problem(name)) is not None:
        raise InvalidDeclaration(f"{source}: tenants: {problem}")
    wanted.add(ItemKey(TENANT, name), TenantState(), source)
    for key, value in _settings(name, table).items():
        wanted.add(ItemKey(TENANT_SETTING, name, key), value, source)
    for row in table.rows("shares"):
        share = DocumentTable(row, f"{table.where}: shares")
        topic = share.text("topic")
        reader = share.text("with")
        alias = share.text("as", topic)
        share.end("topic, with, as")
        if not topic or not reader:
            raise InvalidDeclaration(f"{share.where}: a share needs `topic` and `with`")
        wanted.add(ItemKey(SHARE, reader, alias), Tenant(name=name).stored_name(topic), source)
    table.end(_KEYS)


def _settings(tenant: str, table: DocumentTable) -> dict[str, str]:
    """Convert the administrators, limits and switches in a tenant's table to the tenant's settings."""
    settings: dict[str, str] = {}
    if table.left.get(ADMINS) is not None:
        admins = [text_of(row, f"{table.where}: {ADMINS}") for row in table.rows(ADMINS)]
        for admin in admins:
            if (problem := full_name_problem(tenant, admin)) is not None:
                raise InvalidDeclaration(f"{table.where}: {ADMINS}: {problem}")
        settings[ADMINS] = admins_text(admins)
    for limit in LIMITS:
        if text := table.text(limit.name):
            settings[limit.setting] = _number(text, limit.parse, f"{table.where}: {limit.name}")
    for name, prefix in _BOUNDS.items():
        bounds = table.table(name)
        for key, text in texts(bounds.left, bounds.where).items():
            settings[prefix + key] = _number(text, partial(parse_bound, key), f"{bounds.where}: {key}")
    for setting, name in _SWITCHES.items():
        if text := table.text(name):
            if text not in ("true", "false"):
                raise InvalidDeclaration(f"{table.where}: {name}: {text} is neither true nor false")
            settings[setting] = text
    table.take(ADMINS)
    return settings


def _number(text: str, parse: Callable[[str], int], where: str) -> str:
    """Convert a limit such as `50GiB` to the text of a plain number. `unlimited` stays as it is."""
    try:
        return text if text == UNLIMITED else str(parse(text))
    except ValueError as error:
        raise InvalidDeclaration(f"{where}: {error}") from None


def tenant_items(tenants: Iterable[TenantDescription]) -> dict[ItemKey, ItemValue]:
    """Convert existing tenants to items: the tenants, their declarable settings, and their shares."""
    items: dict[ItemKey, ItemValue] = {}
    for described in tenants:
        tenant = described.tenant
        items[ItemKey(TENANT, described.name)] = TenantState(tenant.id, tenant.deleting)
        for key, value in described.settings.items():
            if key in _NAMES or key in _SWITCHES or key.startswith((TOPIC_MIN, TOPIC_MAX)):
                items[ItemKey(TENANT_SETTING, described.name, key)] = value
        if ADMINS in described.settings:
            items[ItemKey(TENANT_SETTING, described.name, ADMINS)] = admins_text(list(tenant.admins))
        for alias, topic in tenant.shares.items():
            items[ItemKey(SHARE, described.name, alias)] = topic
    return items


def tenant_tables(items: Mapping[ItemKey, ItemValue]) -> dict[str, dict[str, Any]]:
    """Build the `tenants` section of an export file from the items."""
    tables: dict[str, dict[str, Any]] = {key.name: {} for key in sorted(items) if key.kind == TENANT}
    for key in sorted(item for item in items if item.kind == TENANT_SETTING):
        table = tables.setdefault(key.name, {})
        value = str(items[key])
        if key.part == ADMINS:
            table[ADMINS] = value.splitlines()
        elif key.part in _SWITCHES:
            table[_SWITCHES[key.part]] = value == "true"
        elif key.part in _NAMES:
            table[_NAMES[key.part]] = int(value)
        else:
            name, prefix = next(bound for bound in _BOUNDS.items() if key.part.startswith(bound[1]))
            table.setdefault(name, {})[key.part.removeprefix(prefix)] = int(value)
    for key in sorted(item for item in items if item.kind == SHARE):
        owner, _, topic = str(items[key]).partition(NAME_SEPARATOR)
        tables.setdefault(owner, {}).setdefault("shares", []).append({"topic": topic, "with": key.name, "as": key.part})
    return tables
