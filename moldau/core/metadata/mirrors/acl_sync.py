"""Decides which ACLs of a mirror's source apply in this cluster, and how the stored ACLs must change.

The id of a copied ACL is derived from the mirror and from the ACL's contents. The mirror deletes only ACLs with such an
id, so it never deletes an ACL that was created here.
"""

from __future__ import annotations

import hashlib
import json
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from moldau.core.base.defaults import choice_of
from moldau.core.base.errors import some_of
from moldau.core.base.ids import UUID_SIZE
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.mirrors.mirrored_topics import name_prefix, promoted_topics, topics_of
from moldau.core.metadata.mirrors.name_acls import NameAcls
from moldau.core.metadata.mirrors.team_acls import TeamAcls
from moldau.core.metadata.security.acls import acl_problem, has_filter_only_value
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import ALL_TOPICS, SCHEMAS_TOPIC, MirrorConfig, MirrorProblem, matches
from moldau.core.protocol.stored.metadata import AccessControlEntryRecord, RemoveAccessControlEntryRecord
from moldau.security.acl import ANY_NAME, AclBinding, AclPermissionType, AclResourceType, PatternType
from moldau.security.acl_text import format_acl
from moldau.security.tenants.acls import stored_resource
from moldau.security.tenants.ownership import covers_tenant
from moldau.security.tenants.tenant import NAME_SEPARATOR, USER_SEPARATOR, Tenant, owner_of, tenant_of_principal

_OF_CLIENTS = (AclResourceType.GROUP, AclResourceType.TRANSACTIONAL_ID)


def copied_acl_id(mirror: str, config: MirrorConfig, acl: AclBinding) -> bytes:
    """Return the id of a mirror's copy of an ACL. A later mirror with the same name gives it another id."""
    return hashlib.sha256(json.dumps([mirror, config.created_ms, *acl]).encode()).digest()[:UUID_SIZE]


_LISTED_ACLS = 20  # in each note
_ADD = "run `moldau acl create ACL`"


class AclSync:
    """Compares the ACLs of a mirror's source with this cluster's ACLs. `notes` collects messages for the operator."""

    def __init__(
        self,
        image: MetadataImage,
        mirror: str,
        config: MirrorConfig,
        unrelated: Mapping[str, Tenant],
        consumed: Mapping[str, set[str]],
        source_topics: Iterable[str] = (),
    ) -> None:
        self._unrelated = unrelated  # the local tenants that the source does not have
        self._image = image
        self._mirror = mirror
        self._config = config
        self._consumed = consumed  # the topics of the source's groups, for a mirror of selected topics into a tenant
        self._source_topics = {name_prefix(config) + name for name in source_topics}  # mirrored or not
        promoted = promoted_topics(image, mirror)
        patterns = set(promoted.values())
        self._topics = sorted({*promoted, *(topic.name for topic in topics_of(image, mirror))})
        self._moved = {name for name in self._topics if any(matches(config, pattern, name) for pattern in patterns)}
        self.notes: list[MirrorProblem] = []

    def steps(
        self, source: Sequence[AclBinding], is_missing_tenant: Callable[[str], bool], *, allows_everyone: bool
    ) -> list[list[MetadataRecord]]:
        """Return the records that update the mirrored ACLs, in steps. Records that take rights away come first.

        `is_missing_tenant(name)` is true if the source may have a tenant with that name, but this cluster does not.
        `allows_everyone` is this cluster's allow.everyone.if.no.acl.found.
        """
        valid = [acl for acl in source if not (acl_problem(acl) or has_filter_only_value(acl))]
        if len(valid) < len(source):
            self.notes.append(MirrorProblem("ACLs of a kind that Moldau does not have are not copied", is_note=True))
        named = _in_tenant(Tenant(name=self._config.tenant), valid) if self._config.tenant else valid
        wanted = named if self._config.topics == ALL_TOPICS else self._for_selected_topics(named)
        wanted = self._outside_unrelated_tenants(wanted) if self._unrelated else wanted
        early = (acl for acl in wanted if (tenant := _confining_tenant(acl)) and is_missing_tenant(tenant))
        wanted = self._without(wanted, early, "these ACLs are copied once their users' tenants exist here")
        wanted = self._without_lockout(wanted, allows_everyone=allows_everyone)
        stored = set(self._image.acls.values())
        moved = self._of_moved_teams({*stored, *wanted})
        kept = (set(wanted) - moved) | (stored & moved)
        extra = {id: acl for id, acl in self._image.acls.items() if acl not in kept}
        revoked = {id: acl for id, acl in extra.items() if id == self._id(acl)}
        local = set(extra.values()).difference(revoked.values(), named)
        self._note("the source lacks these local ACLs; delete any that were revoked", filter(self._is_related, local))
        added = sorted(kept - stored, key=lambda acl: (not _denies(acl), acl))
        return [
            [RemoveAccessControlEntryRecord(id) for id, acl in revoked.items() if not _denies(acl)],
            [AccessControlEntryRecord(self._id(acl), *acl) for acl in added],
            [RemoveAccessControlEntryRecord(id) for id, acl in revoked.items() if _denies(acl)],
        ]

    def _id(self, acl: AclBinding) -> bytes:
        return copied_acl_id(self._mirror, self._config, acl)

    def _for_selected_topics(self, acls: list[AclBinding]) -> list[AclBinding]:
        """Limit ACLs to the mirrored topics, and to the other resources that those topics' users need."""
        of_topics = self._on_mirrored_topics(acls)
        users = {acl.principal for acl in of_topics if not _denies(acl)}
        are_public = any(user.endswith(ANY_NAME) for user in users)
        of_clients = [
            acl
            for acl in acls
            if acl.resource in _OF_CLIENTS
            and (are_public or acl.principal in users or acl.principal.endswith(ANY_NAME) or _denies(acl))
        ]
        of_other_names = []
        foreign = set()
        if self._config.tenant:
            own_topics = set(self._topics) - {name_prefix(self._config) + SCHEMAS_TOPIC}
            names = NameAcls(self._image, self._mirror, self._config, acls)
            if not self._config.copies_shared_acls:
                is_own = partial(names.is_own, source_topics=self._source_topics)
                foreign = TeamAcls(own_topics, self._consumed, of_topics, acls, is_own).of_other_teams(of_clients)
            of_clients = [acl for acl in of_clients if acl not in foreign]
            users |= {acl.principal for acl in of_clients if not _denies(acl)}
            of_other_names = self._on_other_names(names, users)
        wanted = of_topics + of_clients + of_other_names
        self._note_omissions(set(acls).difference(wanted, self._image.acls.values()), foreign, users)
        return wanted

    def _on_other_names(self, names: NameAcls, users: set[str]) -> list[AclBinding]:
        """Return the ACLs of a tenant's users on its subjects, and on the topics that they may create later."""
        grants = names.grants(users)
        # A team that has moved keeps grants that the source has revoked, and these still need their denials.
        copied = {acl for id, acl in self._image.acls.items() if self._moved and id == self._id(acl)}
        return grants + names.denials([*grants, *(acl for acl in copied if not _denies(acl))])

    def _note_omissions(self, omitted: set[AclBinding], foreign: set[AclBinding], users: set[str]) -> None:
        """List the ACLs that are not copied as they are. Denials come first, so that no list cuts them off.

        `foreign` has the ACLs on groups and transactional ids that may belong to other teams.
        """
        denials = {acl for acl in omitted if _denies(acl)}
        self._note("these denials are not copied in full; add them before you add any of the next ACLs", denials)
        omitted -= denials
        own = {acl for acl in omitted if acl.principal in users or acl.principal.endswith(ANY_NAME)}
        broad = {acl for acl in omitted if self._matching_topics(acl)}
        self._note(f"these ACLs are copied only for existing names; for topics that you create here, {_ADD}", broad)
        text = f"these ACLs are not copied, because their names may be another team's; if the team needs one, {_ADD}"
        self._note(text, own & foreign)
        text = f"these ACLs of the topics' users reach beyond the mirror; if they need one, {_ADD}"
        self._note(text, own - broad - foreign)
        self._note("these ACLs are not copied, because their users have no mirrored topic", omitted - own - broad)

    def _of_moved_teams(self, acls: set[AclBinding]) -> set[AclBinding]:
        """Return the ACLs that no longer follow the source, because their topics were promoted ahead of the others.

        These are the ACLs that cover only such topics, and all ACLs of the users who have rights only on such topics.
        So a team that has moved can be locked out at the source.
        """
        if not self._moved:
            return set()
        covered = {acl: topics for acl in acls if (topics := self._matching_topics(acl))}
        moved = {acl for acl, topics in covered.items() if self._moved.issuperset(topics)}
        users = {acl.principal for acl in moved if not (_denies(acl) or acl.principal.endswith(ANY_NAME))}
        users -= {acl.principal for acl in covered.keys() - moved if not _denies(acl)}
        return moved | {acl for acl in acls if acl.principal in users}

    def _outside_unrelated_tenants(self, acls: list[AclBinding]) -> list[AclBinding]:
        """Drop or narrow the source's ACLs that would affect a tenant which exists only in this cluster."""
        of_their_users = (acl for acl in acls if tenant_of_principal(self._unrelated, acl.principal))
        acls = self._without(acls, of_their_users, "these ACLs are not copied, because they name a local tenant's user")
        grants = [acl for acl in acls if not (_denies(acl) or tenant_of_principal(self._image.tenants, acl.principal))]
        reaching = [
            acl
            for acl in grants
            if (acl.resource, acl.name) == (AclResourceType.TOPIC, ANY_NAME)
            or owner_of(self._unrelated, acl.name)
            or any(covers_tenant(tenant, acl) for tenant in self._unrelated.values())
        ]
        broad = {acl for acl in grants if acl.name == ANY_NAME or acl.resource == AclResourceType.CLUSTER}
        broad.difference_update(reaching)
        if self._config.protects_tenants:
            text = f"these ACLs are not copied, because they would reach local tenants; if a user needs one, {_ADD}"
            acls = self._without(acls, broad, text)
        else:
            new_mirror = f"a new mirror with {choice_of('moldau.mirror.protect.local.tenants')}"
            self._note(f"these ACLs also apply to local tenants, which --tenant or {new_mirror} avoids", broad)
        text = "these ACLs would reach a local tenant, so they are copied only for mirrored topics"
        return self._without(acls, reaching, text) + self._on_mirrored_topics(reaching)

    def _on_mirrored_topics(self, acls: list[AclBinding]) -> list[AclBinding]:
        """Return a literal ACL for each mirrored topic to which one of these ACLs applies."""
        return [
            acl._replace(name=name, pattern=PatternType.LITERAL) for acl in acls for name in self._matching_topics(acl)
        ]

    def _matching_topics(self, acl: AclBinding) -> list[str]:
        """Return the mirrored topics to which an ACL applies."""
        if acl.resource != AclResourceType.TOPIC:
            return []
        if (acl.name, acl.pattern) == (ANY_NAME, PatternType.LITERAL):
            return self._topics
        end = acl.name + ("\x7f" if acl.pattern == PatternType.PREFIXED else "\0")  # topic names are printable ASCII
        return self._topics[bisect_left(self._topics, acl.name) : bisect_left(self._topics, end)]

    def _without_lockout(self, acls: list[AclBinding], *, allows_everyone: bool) -> list[AclBinding]:
        """Drop the source's ACLs on the cluster resource if they could lock out this cluster's nodes or operators."""
        unconfined = [acl for acl in acls if tenant_of_principal(self._image.tenants, acl.principal) is None]
        broad = (acl for acl in unconfined if acl.name == ANY_NAME and (allows_everyone or _denies(acl)))
        self._note("these copied ACLs also restrict the local topics and groups", broad)
        on_cluster = [acl for acl in unconfined if acl.resource == AclResourceType.CLUSTER]
        if not allows_everyone and not any(map(_denies, on_cluster)):
            return acls
        # Leave out the allowing ACLs too, because they would grant too much without the denying ones.
        text = "these ACLs are not copied, because they could lock out nodes or operators; add those that you need"
        return self._without(acls, on_cluster, text)

    def _is_related(self, acl: AclBinding) -> bool:
        """Return whether a local ACL grants rights in the mirrored part of this cluster."""
        tenant = self._config.tenant
        if _denies(acl) or (tenant and Tenant(name=tenant).own_principal(acl.principal) is None):
            return False
        return self._config.topics == ALL_TOPICS or bool(self._matching_topics(acl))

    def _without(self, acls: list[AclBinding], unwanted: Iterable[AclBinding], why: str) -> list[AclBinding]:
        """Return `acls` without the unwanted ones.

        The dropped ACLs are listed in a note for the operator, except those that already exist in this cluster.
        """
        left_out = set(unwanted)
        self._note(why, left_out.difference(self._image.acls.values()))
        return [acl for acl in acls if acl not in left_out]

    def _note(self, text: str, acls: Iterable[AclBinding]) -> None:
        if lines := sorted(map(format_acl, acls)):
            note = f"{text}: {some_of(lines, _LISTED_ACLS)}"
            self.notes.append(MirrorProblem(note, is_note=True, code=ProblemCode.ACL_DIFFERENCE))


def _denies(acl: AclBinding) -> bool:
    return acl.permission == AclPermissionType.DENY


def _confining_tenant(acl: AclBinding) -> str:
    """Check whether an ACL gives a tenant's user rights outside the tenant's prefix.

    If so, return the tenant's name. Otherwise return "".
    """
    tenant, separator, _ = acl.principal.partition(":")[2].partition(USER_SEPARATOR)
    return tenant if separator and not _denies(acl) and not acl.name.startswith(tenant + NAME_SEPARATOR) else ""


def _in_tenant(tenant: Tenant, acls: Iterable[AclBinding]) -> list[AclBinding]:
    """Return ACLs as they would be stored if the tenant's administrator had created them."""
    return [
        acl._replace(name=resource[0], pattern=resource[1], principal=tenant.stored_principal(acl.principal))
        for acl in acls
        if (resource := stored_resource(tenant, *acl[:3]))
    ]
