"""Tells a deleted tenant from a later one with the same name, by the tenant ids in an audit log."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple


class LoggedTenant(NamedTuple):
    """A tenant in an event. `id` is empty in the events of releases before 0.7."""

    name: str
    id: str

    def __str__(self) -> str:
        return f"{self.name}:{self.id}"


class TenantHistory:
    """The ids that each tenant's name has had."""

    def __init__(self) -> None:
        self._first_seen: dict[str, dict[str, datetime]] = {}  # by name and id

    def add(self, tenant: LoggedTenant, moment: datetime) -> None:
        if tenant.id:
            first_seen = self._first_seen.setdefault(tenant.name, {})
            first_seen[tenant.id] = min(first_seen.get(tenant.id, moment), moment)

    def if_replaced(self, tenant: LoggedTenant) -> LoggedTenant | None:
        """Return the tenant with its id if a later tenant has its name, and None otherwise.

        An event without an id is older than the events with one, so it counts for the first tenant with that name.
        """
        first_seen = self._first_seen.get(tenant.name)
        if not first_seen:
            return None
        ids = sorted(first_seen, key=first_seen.__getitem__)
        tenant_id = tenant.id or ids[0]
        return None if tenant_id == ids[-1] else LoggedTenant(tenant.name, tenant_id)
