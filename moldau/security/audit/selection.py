"""Finds the tenants that an audit event concerns, for `moldau audit show --tenant`.

An event of a tenant's user has the field `tenant`. An operator's request has the field `tenants` if it manages tenants
or names their resources.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def tenants_of(data: Mapping[str, Any]) -> list[str]:
    """Return the tenants in an audit event's `data`.

    These are the tenant that acted or reached a limit, and any tenants that were administered.
    """
    administered = data.get("tenants")
    named = [data.get("tenant"), *(administered if isinstance(administered, list) else ())]
    return list(dict.fromkeys(name for name in named if isinstance(name, str)))
