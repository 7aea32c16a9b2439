"""Keeps a dispatch table for each tenant. Its handlers translate the tenant's names to stored names.

A connection switches to its tenant's table at login, so connections without a tenant pay nothing for the mapping.

A table exists only while a connection uses it, and its endpoints are created on first use.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from weakref import WeakValueDictionary

from moldau.core.server.dispatch.api_registry import ApiEndpoint, DispatchTable
from moldau.core.server.dispatch.services import BrokerServices
from moldau.core.server.tenants.declarations import map_endpoint
from moldau.core.server.tenants.view import SortedTopics, TenantView
from moldau.security.tenants.tenant import Tenant, tenant_of_principal


class TenantDispatchTable(DispatchTable):
    __slots__ = ("__weakref__", "_everybody", "view")

    def __init__(self, everybody: DispatchTable, view: TenantView) -> None:
        self._everybody = everybody
        self.view = view
        self.kind = everybody.kind
        self.apis = everybody.apis
        self.ready = {}

    def resolve(self, key: int, version: int) -> ApiEndpoint | None:
        """Create and cache an API endpoint that translates the tenant's names. Return None for an unsupported API."""
        shared = self._everybody.ready.get(key << 16 | version) or self._everybody.resolve(key, version)
        if shared is None:
            return None
        endpoint = copy(shared)
        map_endpoint(endpoint, self.view)
        self.ready[key << 16 | version] = endpoint
        return endpoint

    def update(self, tenant: Tenant) -> None:
        """Apply a change of the tenant's settings.

        If its shared topics changed, drop the endpoints and fetch sessions, because they hold outdated name mappings.
        """
        view = self.view
        before = view.tenant
        view.tenant = tenant
        if tenant.shares != before.shares:
            view.former_aliases = before.aliases
            self.ready.clear()
            view.services.fetch_sessions.remove_owned(lambda owner: tenant.own_principal(owner) is not None)


class TenantTables:
    """The tables of the tenants that are connected to this broker."""

    def __init__(self, everybody: DispatchTable, services: BrokerServices) -> None:
        self._everybody = everybody
        self._services = services
        self._topics = SortedTopics()
        self._tables: WeakValueDictionary[tuple[str, str], TenantDispatchTable] = WeakValueDictionary()
        everybody.on_handler_replaced = self._forget_endpoints

    def of(self, tenant: Tenant) -> TenantDispatchTable:
        """Return a tenant's dispatch table, creating it if no connection uses one yet."""
        table = self._tables.get((tenant.name, tenant.id))
        if table is None:
            view = TenantView(self._services, tenant, self._topics)
            table = self._tables[tenant.name, tenant.id] = TenantDispatchTable(self._everybody, view)
        return table

    def update(self, tenants: Mapping[str, Tenant], before: Mapping[str, Tenant]) -> None:
        """Update the dispatch tables of changed tenants, and remove the fetch sessions of deleted tenants.

        A later tenant with the same name must not inherit those sessions.
        """
        deleted = {name: old for name, old in before.items() if name not in tenants or tenants[name].id != old.id}
        if deleted:
            self._services.fetch_sessions.remove_owned(lambda owner: tenant_of_principal(deleted, owner) is not None)
        for (name, id), table in list(self._tables.items()):
            tenant = tenants.get(name)
            if tenant is not None and tenant.id == id:
                table.update(tenant)

    def _forget_endpoints(self) -> None:
        for table in self._tables.values():
            table.ready.clear()
