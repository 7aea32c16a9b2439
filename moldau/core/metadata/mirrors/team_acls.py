"""Finds the ACLs on groups and transactional ids that would show a tenant the names of other teams.

An ACL has no owner, so it is copied only if its name is known to be the team's. That holds for the groups that consume
the team's topics, for names that the mirror's `topics` selects, and for the names that are granted to a user who works
only for this team. The start of such a name, and `*`, show nothing more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from moldau.security.acl import ANY_NAME, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType

_NEEDED_RIGHT = {AclResourceType.GROUP: AclOperation.READ, AclResourceType.TRANSACTIONAL_ID: AclOperation.WRITE}
_DESCRIBING = (AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS)


class TeamAcls:
    """Judges the ACLs of a mirror's source for one team. All names have the prefix of the team's tenant.

    `is_own(acl)` says whether an ACL covers only names that the mirror selects.
    """

    def __init__(
        self,
        topics: set[str],
        consumed: Mapping[str, set[str]],
        on_own_topics: Sequence[AclBinding],
        all_acls: Sequence[AclBinding],
        is_own: Callable[[AclBinding], bool],
    ) -> None:
        self._is_own = is_own
        self._own_groups = {group for group, names in consumed.items() if names & topics}
        self._other_groups = consumed.keys() - self._own_groups
        own_grants = [acl for acl in on_own_topics if allows(acl)]
        all_grants = [acl for acl in all_acls if allows(acl) and acl.resource == AclResourceType.TOPIC]
        self._users = {acl.principal for acl in own_grants}
        self._public_rights = {acl.operation for acl in own_grants if acl.principal.endswith(ANY_NAME)}
        self._topic_users = {acl.principal for acl in all_grants}
        self._exclusive_users = _clients(acl for acl in own_grants if acl.name in topics)
        self._exclusive_users -= _clients(acl for acl in all_grants if not (is_own(acl) or _is_on_one_of(acl, topics)))

    def of_other_teams(self, acls: Sequence[AclBinding]) -> set[AclBinding]:
        """Return those of `acls` that the team does not need, or whose names may belong to another team."""
        candidates = self._with_own_names(acls)
        users = self._users | {acl.principal for acl in candidates if allows(acl) and self._uses_public_topics(acl)}
        grants = [
            acl for acl in candidates if allows(acl) and (acl.principal in users or acl.principal.endswith(ANY_NAME))
        ]
        denials = [acl for acl in candidates if not allows(acl) and self._may_restrict(acl, users, grants)]
        return set(acls).difference(grants, denials)

    def _with_own_names(self, acls: Sequence[AclBinding]) -> list[AclBinding]:
        """Return the ACLs that cover a name of the team, and the denials within a prefix of the team."""
        claims = [acl for acl in acls if self._claims_name(acl)]

        def has_own_name(acl: AclBinding) -> bool:
            if _is_for_all(acl) or self._has_own_group(acl):
                return True
            if allows(acl):
                return any(acl.resource == claim.resource and applies_to(acl, claim.name) for claim in claims)
            return any(overlap(acl, claim) for claim in claims)

        return list(filter(has_own_name, acls))

    def _claims_name(self, acl: AclBinding) -> bool:
        """Return whether an ACL shows that its name or prefix is the team's."""
        is_claimed = self._is_own(acl) or (allows(acl) and acl.principal in self._exclusive_users)
        return is_claimed and not _is_for_all(acl) and not _covers(acl, self._other_groups)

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


def _clients(grants: Iterable[AclBinding]) -> set[str]:
    """Return the principals that may do more than describe, without the wildcard."""
    return {
        acl.principal for acl in grants if acl.operation not in _DESCRIBING and not acl.principal.endswith(ANY_NAME)
    }


def _is_on_one_of(acl: AclBinding, names: set[str]) -> bool:
    return acl.pattern == PatternType.LITERAL and acl.name in names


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
