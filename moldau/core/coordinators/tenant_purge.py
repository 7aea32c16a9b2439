"""Deletes a tenant's groups and transactional ids during the tenant's deletion. It runs on their coordinators.

A client cannot do this itself: no API deletes a transactional id, and a group cannot be deleted until the sessions of
its members time out. So `moldau tenant delete` only marks the tenant for deletion, and waits until no broker lists any
of the tenant's groups or ids.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.coordinator import GroupCoordinator
from moldau.core.coordinators.group.requests import LeavingMember
from moldau.core.coordinators.pending_results import when_complete
from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
from moldau.security.tenants.tenant import Tenant

# The pause between two deletion attempts. It doubles while there is nothing to delete. That state can last
# indefinitely, because an interrupted `moldau tenant delete` leaves the tenant marked for deletion.
PAUSE_MIN_MS = 50
PAUSE_MAX_MS = 3000
GROUPS_AT_ONCE = 200


class TenantPurge:
    """Deletes the groups and transactional ids of tenants that are marked for deletion.

    `delete_share_group` removes a share group with its members and its state.
    """

    def __init__(
        self,
        groups: GroupCoordinator,
        transactions: TransactionCoordinator,
        delete_share_group: Callable[[str], object],
    ) -> None:
        self._groups = groups
        self._transactions = transactions
        self._delete_share_group = delete_share_group
        self._tenants: Mapping[str, Tenant] = {}
        self._prefixes: tuple[str, ...] = ()
        self._pause_ms = PAUSE_MIN_MS
        self._due_ms = 0

    def update(self, tenants: Mapping[str, Tenant]) -> None:
        """Take the current tenants from the metadata, and note which of them are being deleted."""
        if tenants is not self._tenants:
            self._tenants = tenants
            self._prefixes = tuple(tenant.prefix for tenant in tenants.values() if tenant.deleting)
            self._pause_ms = PAUSE_MIN_MS
            self._due_ms = 0

    def tick(self, now_ms: int) -> None:
        """Try again to delete the tenants' transactional ids and groups, if the next attempt is due."""
        if not self._prefixes or now_ms < self._due_ms:
            return
        self._due_ms = now_ms + self._pause_ms
        self._pause_ms = min(2 * self._pause_ms, PAUSE_MAX_MS)
        if self._transactions.purge(self._prefixes):
            self._pause_ms = PAUSE_MIN_MS
        when_complete(self._groups.list_groups(), self._listed)

    def _listed(self, groups: Any) -> None:
        """Start deleting each listed group if its tenant is being deleted."""
        if isinstance(groups, ErrorCode):
            return
        group_ids = [group.group_id for group in groups if group.group_id.startswith(self._prefixes)]
        for group_id in group_ids[:GROUPS_AT_ONCE]:
            self._pause_ms = PAUSE_MIN_MS
            if self._groups.is_share_group(group_id):
                self._delete_share_group(group_id)
                continue
            # Try both the classic and the KIP-848 call. Only the call that matches the group's type succeeds.
            when_complete(self._groups.describe(group_id), partial(self._delete, group_id))
            when_complete(self._groups.describe_consumers(group_id), partial(self._delete, group_id))

    def _delete(self, group_id: str, description: Any) -> None:
        """Remove a group's members and delete the group. Errors are ignored, because a later `tick` tries again."""
        if isinstance(description, ErrorCode) or not group_id.startswith(self._prefixes):
            return
        if description.members:
            self._groups.leave(group_id, [LeavingMember(member.member_id, None) for member in description.members])
        self._groups.delete(group_id)
