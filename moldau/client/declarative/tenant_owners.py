"""Ties users, ACLs, quotas and group configs, which have no ids, to the tenants that they name and are deleted with."""

from __future__ import annotations

from functools import cached_property

from moldau.client.admin.tenants import visible_tenants
from moldau.client.config import Connection
from moldau.client.declarative.items import ACL, GROUP_SETTING, QUOTA, USER, ItemKey
from moldau.client.declarative.native_format import entity_of
from moldau.security import acl_text
from moldau.security.tenants.tenant import NAME_SEPARATOR, USER_SEPARATOR


class TenantOwners:
    """Lists the tenants once, when an item first needs it."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    @cached_property
    def _ids(self) -> dict[str, str]:
        return {tenant.name: tenant.id for tenant in visible_tenants(self._connection, required=False)}

    def ids_of(self, key: ItemKey) -> str:
        """What the ledger stores for the item: the ids of its tenants, separated by commas. Empty if it has none."""
        return ",".join(sorted({self._ids[name] for name in _tenant_names(key) if name in self._ids}))

    def still_exist(self, ids: str) -> bool:
        """Whether all tenants in a result of `ids_of` exist."""
        return not ids or set(ids.split(",")) <= set(self._ids.values())


def _tenant_names(key: ItemKey) -> list[str]:
    users, resources = [], []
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
