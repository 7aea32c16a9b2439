"""Finds the tenants that a user, ACL, quota or group config belongs to.

These items have no ids of their own, and are deleted with their tenant. `moldau apply` therefore stores the tenant's id
with each item that it creates. A different id later shows that the tenant was recreated.
"""

from __future__ import annotations

from functools import cached_property

from moldau.client.admin.tenants import visible_tenants
from moldau.client.config import Connection
from moldau.client.declarative.items import ACL, GROUP_SETTING, QUOTA, USER, ItemKey
from moldau.client.declarative.native_format import entity_of
from moldau.security import acl_text
from moldau.security.tenants.tenant import NAME_SEPARATOR, USER_SEPARATOR


class TenantOwners:
    """Looks up the ids of the tenants that an item belongs to. The tenants are listed once, on first use."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    @cached_property
    def _ids(self) -> dict[str, str]:
        return {tenant.name: tenant.id for tenant in visible_tenants(self._connection, required=False)}

    def ids_of(self, key: ItemKey) -> str:
        """Return the ids of an item's tenants, separated by commas. This text is stored in the ledger."""
        return ",".join(sorted({self._ids[name] for name in _tenant_names(key) if name in self._ids}))

    def still_exist(self, ids: str) -> bool:
        """Return whether all tenants in a comma-separated list of ids still exist."""
        return not ids or set(ids.split(",")) <= set(self._ids.values())


def _tenant_names(key: ItemKey) -> list[str]:
    """Return the prefixes in an item's user and resource names that could be tenant names."""
    users = []
    resources = []
    if key.kind == USER:
        users = [key.name]
    elif key.kind == QUOTA:
        users = [entity_of(key.name).get("user", "")]
    elif key.kind == GROUP_SETTING:
        resources = [key.name]
    elif key.kind == ACL:
        bindings = acl_text.parse(key.name)
        resources = [binding.name for binding in bindings]
        principals = [binding.principal for binding in bindings] + resources  # a user can be a resource too
        users = [principal.partition(":")[2] for principal in principals]
    split = [user.partition(USER_SEPARATOR) for user in users] + [name.partition(NAME_SEPARATOR) for name in resources]
    return [name for name, separator, _ in split if separator]
