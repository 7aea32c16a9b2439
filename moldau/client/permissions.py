"""The interface through which the console and the HTTP listeners check a user's permissions."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Protocol

from moldau.security.acl import AclOperation


class Permissions(Protocol):
    """One user's permissions. A call may query the broker, so ask about many names at once."""

    def allows_cluster(self, operation: AclOperation) -> bool:
        """Return whether the user may perform the operation on the cluster."""

    def allowed_topics(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:
        """Return the topics among `names` on which the user may perform the operation."""
        ...

    def visible_groups(self, names: Collection[str]) -> Collection[str]:
        """Return the groups among `names` that the user may describe."""
        ...


@dataclass(frozen=True, slots=True)
class _FixedPermissions:
    """Permissions that allow everything or nothing."""

    is_allowed: bool

    def allows_cluster(self, operation: AclOperation) -> bool:  # noqa: ARG002
        return self.is_allowed

    def allowed_topics(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:  # noqa: ARG002
        return names if self.is_allowed else ()

    def visible_groups(self, names: Collection[str]) -> Collection[str]:
        return names if self.is_allowed else ()


ALL_PERMISSIONS: Permissions = _FixedPermissions(True)
NO_PERMISSIONS: Permissions = _FixedPermissions(False)
