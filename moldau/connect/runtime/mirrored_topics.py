"""Keeps workers from running on topics that are a mirror's read-only copies.

The same connectors may still be running in the cluster that is being mirrored.
"""

from __future__ import annotations

from collections.abc import Collection

from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import ConfigError


def require_not_mirrored(cluster: Admin, topics: Collection[str], alternative: str) -> None:
    """Raise ConfigError if one of the topics is a mirror's read-only copy. `alternative` ends the message."""
    if mirrored := cluster.mirrored_topics(topics):
        raise ConfigError(
            f"topic {min(mirrored)} is a read-only copy, and the same connectors may still run at its source. To move "
            f"them here, an operator must run `moldau mirror promote`. {alternative}"
        )
