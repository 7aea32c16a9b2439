"""The dispatch tables of tenants. A connection gets its tenant's at login, so that other connections pay nothing.

A table exists only while a connection uses it, and its endpoints are created on first use.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import copy
from weakref import WeakValueDictionary

from moldau.core.protocol.api_keys import ApiSpec
from moldau.core.server.dispatch.api_registry import ApiEndpoint, DispatchTable, Handler
from moldau.core.server.dispatch.services import BrokerServices
from moldau.core.server.tenants.declarations import map_endpoint
from moldau.core.server.tenants.view import SortedTopics, TenantView
from moldau.security.tenants.tenant import Tenant, tenant_of_principal

# Wraps the handler of one API for one tenant, below the mapping: it sees stored names.
TenantWrapper = Callable[[ApiSpec, TenantView, Handler], Handler]


class TenantDispatchTable(DispatchTable):
    __slots__ = ("__weakref__", "_everybody", "_wrappers", "view")

    def __init__(self, everybody: DispatchTable, view: TenantView, wrappers: list[TenantWrapper]) -> None:
        self._everybody = everybody
        self._wrappers = wrappers
        self.view = view
        self.kind = everybody.kind
        self.apis = everybody.apis
        self.ready = {}

    def resolve(self, key: int, version: int) -> ApiEndpoint | None:
        shared = self._everybody.ready.get(key << 16 | version) or self._everybody.resolve(key, version)
        if shared is None:
            return None
        endpoint = copy(shared)
        for wrap in self._wrappers:
            endpoint.handle = wrap(endpoint.api, self.view, endpoint.handle)
        map_endpoint(endpoint, self.view)
        self.ready[key << 16 | version] = endpoint
        return endpoint

    def update(self, tenant: Tenant) -> None:
        """Endpoints and fetch sessions hold names that were mapped with the old shares, so they start over."""
        view = self.view
        before, view.tenant = view.tenant, tenant
        if tenant.shares != before.shares:
            view.former_aliases = before.aliases
            self.ready.clear()
            view.services.fetch_sessions.remove_owned(lambda owner: tenant.own_principal(owner) is not None)


class TenantTables:
    """The tables of the tenants that are connected to this broker. Add `wrappers` before the listeners open."""

    def __init__(self, everybody: DispatchTable, services: BrokerServices) -> None:
        self.wrappers: list[TenantWrapper] = []
        self._everybody = everybody
        self._services = services
        self._topics = SortedTopics()
        self._tables: WeakValueDictionary[tuple[str, str], TenantDispatchTable] = WeakValueDictionary()
        everybody.on_handler_replaced = self._forget_endpoints

    def of(self, tenant: Tenant) -> TenantDispatchTable:
        table = self._tables.get((tenant.name, tenant.id))
        if table is None:
            view = TenantView(self._services, tenant, self._topics)
            table = self._tables[tenant.name, tenant.id] = TenantDispatchTable(self._everybody, view, self.wrappers)
        return table

    def update(self, tenants: Mapping[str, Tenant], before: Mapping[str, Tenant]) -> None:
        """Follow a change of the committed tenants. A deleted one leaves no fetch sessions to a later namesake."""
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
