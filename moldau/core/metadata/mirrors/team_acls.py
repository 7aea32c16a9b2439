"""Finds the ACLs on groups and transactional ids that would show a tenant the names of other teams.

An ACL has no owner, so ownership is derived from the topics that its user may use and that its groups consume. An ACL
that the team's own clients may need is kept.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from moldau.security.acl import ANY_NAME, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType

_NEEDED_RIGHT = {AclResourceType.GROUP: AclOperation.READ, AclResourceType.TRANSACTIONAL_ID: AclOperation.WRITE}


class TeamAcls:
    """Judges the ACLs of a mirror's source for one team. All names have the prefix of the team's tenant."""

    def __init__(
        self,
        topics: set[str],
        consumed: Mapping[str, set[str]],
        on_own_topics: Sequence[AclBinding],
        all_acls: Sequence[AclBinding],
    ) -> None:
        self._own_groups = {group for group, names in consumed.items() if names & topics}
        self._other_groups = consumed.keys() - self._own_groups
        self._users = {acl.principal for acl in on_own_topics if allows(acl)}
        self._public_rights = {
            acl.operation for acl in on_own_topics if allows(acl) and acl.principal.endswith(ANY_NAME)
        }
        self._topic_users = {acl.principal for acl in all_acls if allows(acl) and acl.resource == AclResourceType.TOPIC}

    def of_other_teams(self, acls: Sequence[AclBinding]) -> set[AclBinding]:
        """Return those of `acls` that the team does not need."""
        candidates = [
            acl for acl in acls if self._has_own_group(acl) or not _covers(acl, self._other_groups) or _is_for_all(acl)
        ]
        users = self._users | {acl.principal for acl in candidates if allows(acl) and self._uses_public_topics(acl)}
        grants = [
            acl for acl in candidates if allows(acl) and (acl.principal in users or acl.principal.endswith(ANY_NAME))
        ]
        denials = [acl for acl in candidates if not allows(acl) and self._may_restrict(acl, users, grants)]
        return set(acls).difference(grants, denials)

    def _may_restrict(self, denial: AclBinding, users: set[str], grants: Sequence[AclBinding]) -> bool:
        """Return whether leaving out a denial could give somebody more rights than at the source."""
        if denial.principal in users or has_members(denial):
            return True
        if self._has_own_group(denial) and not _is_for_all(denial):
            return True
        return any(has_members(grant) and overlap(denial, grant) for grant in grants)

    def _has_own_group(self, acl: AclBinding) -> bool:
        return _covers(acl, self._own_groups)

    def _uses_public_topics(self, acl: AclBinding) -> bool:
        """Return whether an ACL's user may be a client of the team's topics through a right that everyone has."""
        if not self._public_rights & {AclOperation.ALL, _NEEDED_RIGHT[AclResourceType(acl.resource)]}:
            return False
        return self._has_own_group(acl) or acl.principal not in self._topic_users


def allows(acl: AclBinding) -> bool:
    return acl.permission == AclPermissionType.ALLOW


def _is_for_all(acl: AclBinding) -> bool:
    """Return whether an ACL was on `*`, which a tenant stores as its bare prefix."""
    return not acl.name.partition(".")[2]


def applies_to(acl: AclBinding, name: str) -> bool:
    return name.startswith(acl.name) if acl.pattern == PatternType.PREFIXED else name == acl.name


def _covers(acl: AclBinding, groups: Iterable[str]) -> bool:
    return acl.resource == AclResourceType.GROUP and any(applies_to(acl, group) for group in groups)


def has_members(acl: AclBinding) -> bool:
    """Return whether an ACL's principal is a wildcard or a group of users, which may include anybody."""
    return acl.principal.endswith(ANY_NAME) or not acl.principal.startswith("User:")


def overlap(first: AclBinding, second: AclBinding) -> bool:
    return first.resource == second.resource and (applies_to(first, second.name) or applies_to(second, first.name))
