"""Finds the topic ACLs that a tenant needs on names that are not mirrored topics.

These names are the tenant's subjects, which the registry protects with topic ACLs, and the topics that its users may
create later. All names here have the tenant's prefix.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Container, Iterable, Sequence

from moldau.core.base.errors import some_of
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.mirrors.mirrored_topics import all_mirrors, name_prefix, promoted_topics, topics_of
from moldau.core.metadata.mirrors.team_acls import allows, applies_to, has_members, overlap
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import SCHEMAS_TOPIC, MirrorConfig, MirrorProblem, is_selected, source_name
from moldau.security.acl import ANY_NAME, AclBinding, AclOperation, AclResourceType, PatternType
from moldau.security.tenants.tenant import Tenant

_ANY_SUFFIX = "\0" * 8  # no topic has this character, so only a wildcard in a pattern matches it
_READING = (AclOperation.READ, AclOperation.ALL)


def subject_names(image: MetadataImage, config: MirrorConfig) -> set[str]:
    """Return the names whose ACLs protect the tenant's copied subjects, without those of the mirrored topics."""
    return {
        name_prefix(config) + name
        for mirror in all_mirrors(image).values()
        if (mirror.tenant, mirror.cluster_id) == (config.tenant, config.cluster_id)
        for name in json.loads(mirror.subject_names)
    }


class NameAcls:
    """Limits a source's topic ACLs to the tenant's subjects, and to the names and prefixes that its mirror selects."""

    def __init__(self, image: MetadataImage, mirror: str, config: MirrorConfig, source: Iterable[AclBinding]) -> None:
        self._config = config
        self._subjects = subject_names(image, config)
        self._stored = set(image.acls.values())
        self._source = [acl for acl in source if acl.resource == AclResourceType.TOPIC]
        self._denials = [acl for acl in self._source if not allows(acl)]
        of_tenant = {name for name in image.topics_by_name if name.startswith(name_prefix(config))}
        self._local_topics = of_tenant - {topic.name for topic in topics_of(image, mirror)}

    def grants(self, users: Collection[str]) -> list[AclBinding]:
        """Return the grants for these users and for everyone. No new grant reaches a topic that is written here."""
        own = [acl for acl in self._source if allows(acl) and (acl.principal in users or _is_public(acl))]
        grants = [
            acl._replace(name=name, pattern=PatternType.LITERAL)
            for acl in own
            for name in self._subjects
            if applies_to(acl, name)
        ]
        # A grant needs its denials, and a denial on an excluded name could show the name of another team's topic.
        grants += [acl for acl in own if self._is_selected(acl) and all(map(self._is_selected, self.denials([acl])))]
        return [
            acl
            for acl in grants
            if acl in self._stored or not any(applies_to(acl, name) for name in self._local_topics)
        ]

    def denials(self, grants: Iterable[AclBinding]) -> list[AclBinding]:
        """Return the source's denials that may restrict these grants, limited to the names that the grants cover."""
        return [
            denial._replace(name=grant.name, pattern=grant.pattern) if _includes(denial, grant) else denial
            for grant in grants
            for denial in self._denials
            if overlap(denial, grant)
            and (denial.principal == grant.principal or has_members(denial) or has_members(grant))
        ]

    def is_own(self, acl: AclBinding, source_topics: Container[str]) -> bool:
        """Return whether an ACL covers only one of the tenant's subjects, or only names that the mirror selects.

        The tenant may get the subject of another team's topic. An ACL on that name is a right on the topic too.
        """
        is_on_subject = acl.resource == AclResourceType.TOPIC and acl.name in self._subjects
        is_only_on_subject = is_on_subject and acl.pattern == PatternType.LITERAL and acl.name not in source_topics
        return self._is_selected(acl) or is_only_on_subject

    def _is_selected(self, acl: AclBinding) -> bool:
        if acl.resource == AclResourceType.TOPIC and ":" in acl.name:
            return False  # this is no topic's name, but perhaps the marker of a role on another team's topic
        suffix = _ANY_SUFFIX if acl.pattern == PatternType.PREFIXED else ""
        return is_selected(self._config, source_name(self._config, acl.name) + suffix)


def missing_grant_notes(image: MetadataImage, mirror: str, config: MirrorConfig) -> list[MirrorProblem]:
    """Return a note if users of the mirror's tenant cannot read its subjects, as after a registry without ACLs."""
    subjects = sorted(subject_names(image, config))
    if not subjects:
        return []
    tenant = Tenant(name=config.tenant)
    topics = {*promoted_topics(image, mirror), *(topic.name for topic in topics_of(image, mirror))}
    topics.discard(tenant.prefix + SCHEMAS_TOPIC)
    by_user: dict[str, list[AclBinding]] = {}
    for acl in image.acls.values():
        if acl.resource == AclResourceType.TOPIC and (user := tenant.own_principal(acl.principal)):
            by_user.setdefault(user, []).append(acl)
    clients = [user for user, acls in sorted(by_user.items()) if any(_grants_records(acl, topics) for acl in acls)]
    lines = []
    for user in clients or ["User:NAME"]:
        names = _undecided(subjects, [*by_user.get(user, ()), *by_user.get(f"User:{ANY_NAME}", ())])
        if names:
            lines.append(f"{user} ({some_of([source_name(config, name) for name in names])})")
    text = (
        "these users cannot read these subjects here; if their serializers need them, run `moldau acl create allow "
        f"USER read on topic SUBJECT` as the tenant, and add `write` to register versions: {some_of(lines)}"
    )
    return [MirrorProblem(text, is_note=True, code=ProblemCode.ACL_DIFFERENCE)] if lines else []


def _undecided(names: Sequence[str], acls: Iterable[AclBinding]) -> list[str]:
    """Return the names for which no ACL allows or denies reading."""
    reading = [acl for acl in acls if acl.operation in _READING]
    literal = {acl.name for acl in reading}
    prefixes = tuple(acl.name for acl in reading if acl.pattern == PatternType.PREFIXED)
    return [name for name in names if name not in literal and not name.startswith(prefixes)]


def _grants_records(acl: AclBinding, topics: Iterable[str]) -> bool:
    is_for_records = acl.operation in (*_READING, AclOperation.WRITE)
    return allows(acl) and is_for_records and any(applies_to(acl, topic) for topic in topics)


def _is_public(acl: AclBinding) -> bool:
    return acl.principal.endswith(ANY_NAME)


def _includes(outer: AclBinding, inner: AclBinding) -> bool:
    return outer.pattern == PatternType.PREFIXED and inner.name.startswith(outer.name)
