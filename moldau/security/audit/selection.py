"""Audit events of a tenant's users have the field `tenant`, and contain full names such as `red.orders`.

An operator's request has the field `tenants` if it manages a tenant, or names a tenant's topic, group, transactional
id, user or principal. `moldau audit show --tenant` selects by both fields. Each node writes at most one
`moldau.audit.limit` event in 10 seconds for each tenant and limit.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def tenants_of(data: Mapping[str, Any]) -> list[str]:
    """From an event's `data`: the tenant that acted or reached a limit, and those that were administered."""
    administered = data.get("tenants")
    named = [data.get("tenant"), *(administered if isinstance(administered, list) else ())]
    return list(dict.fromkeys(each for each in named if isinstance(each, str)))
