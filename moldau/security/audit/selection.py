"""Which tenants an audit event concerns. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def tenants_of(data: Mapping[str, Any]) -> list[str]:
    """From an event's `data`: the tenant that acted or reached a limit, and those that were administered."""
    administered = data.get("tenants")
    named = [data.get("tenant"), *(administered if isinstance(administered, list) else ())]
    return list(dict.fromkeys(each for each in named if isinstance(each, str)))
