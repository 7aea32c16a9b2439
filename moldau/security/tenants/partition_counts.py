"""Decides which of a tenant's partitions are counted together against `max.partitions`.

Capture connectors create their cut topics unasked, so these must not take a partition that a job needs. They have their
own count, to which the same limit applies. That leaves room for a cut topic beside each captured topic, and still
bounds a tenant that gives other topics such names.
"""

from __future__ import annotations

from moldau.security.roles import CUT_TOPIC_PREFIX
from moldau.security.tenants.tenant import NAME_SEPARATOR


def is_cut_topic(stored: str) -> bool:
    """Return whether the stored name of a tenant's topic is that of a cut topic."""
    return stored.partition(NAME_SEPARATOR)[2].startswith(CUT_TOPIC_PREFIX)
