"""Keeps workers from running on a mirror's read-only copy, while the same connectors run at the mirror's source."""

from __future__ import annotations

from collections.abc import Collection

from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import ConfigError


def require_not_mirrored(cluster: Admin, topics: Collection[str], alternative: str) -> None:
    """Raise ConfigError if a mirror writes one of the topics. `alternative` tells the user how to run nevertheless."""
    if mirrored := cluster.mirrored_topics(topics):
        raise ConfigError(
            f"topic {min(mirrored)} is a read-only copy, and the same connectors may still run at its source. To move "
            f"them here, an operator must run `moldau mirror promote`. {alternative}"
        )
