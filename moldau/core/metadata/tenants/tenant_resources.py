"""Finds the topics, users, tokens, ACLs, quotas and group configs under a tenant's name.

A tenant cannot be created if such entries already exist under its name. Otherwise, the tenant would take over someone
else's resources, or someone else would have access to the tenant's data. The entries must also be removed when the
tenant is deleted.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.protocol.stored.metadata import (
    ClientQuotaRecord,
    ConfigRecord,
    DelegationTokenRecord,
    EntityData,
    RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
)
from moldau.security.tenants.ownership import covers_tenant, is_tenants_acl, overlap_text
from moldau.security.tenants.tenant import Tenant


class Belonging(NamedTuple):
    """A metadata entry that belongs to a tenant.

    It has a label for messages, and a metadata record that removes all or part of the entry.
    """

    label: str
    removal: MetadataRecord


def topics(image: MetadataImage, name: str) -> list[str]:
    prefix = Tenant(name=name).prefix
    return sorted(topic for topic in image.topics_by_name if topic.startswith(prefix))


def belongings(image: MetadataImage, name: str, *, group_configs: bool = True) -> Iterator[Belonging]:
    """Yield the tenant's users, delegation tokens, ACLs, quotas and group configs."""
    tenant = Tenant(name=name)
    for record in image.kept.values():
        if isinstance(record, UserScramCredentialRecord) and tenant.own_user(record.name) is not None:
            removal = RemoveUserScramCredentialRecord(name=record.name, mechanism=record.mechanism)
            yield Belonging(f"user {record.name}", removal)
        elif isinstance(record, DelegationTokenRecord) and any(
            tenant.own_principal(principal) is not None
            for principal in (record.owner, record.requester, *record.renewers)
        ):
            yield Belonging(
                f"delegation token {record.token_id}", RemoveDelegationTokenRecord(token_id=record.token_id)
            )
    for id, acl in image.acls.items():
        if is_tenants_acl(tenant, acl):
            yield Belonging(f"ACL of {acl.principal} on {acl.name}", RemoveAccessControlEntryRecord(id=id))
    for entity, quotas in image.quotas.items():
        user = dict(entity).get("user")
        if user is not None and tenant.own_user(user) is not None:
            parts = [EntityData(kind, value) for kind, value in sorted(entity)]
            for key in quotas:
                yield Belonging(f"quota of {user}", ClientQuotaRecord(entity=parts, key=key, value=0.0, remove=True))
    for (kind, group), settings in image.configs.items():
        if group_configs and kind == ResourceType.GROUP and group.startswith(tenant.prefix):
            for key in settings:
                unset = ConfigRecord(resource_type=kind, resource_name=group, name=key, value=None)
                yield Belonging(f"config of group {group}", unset)


def overlaps(image: MetadataImage, name: str) -> list[str]:
    """Return labels for the existing topics, ACLs and other entries that conflict with a new tenant.

    Kafka treats topic names as colliding if they differ only in `.` and `_`. So the topic `red_x` conflicts with a
    tenant `red`, whose topic `x` would be stored as `red.x`.
    """
    tenant = Tenant(name=name)
    labels = [f"topic {topic}" for topic in image.topics_by_name if topic.startswith((tenant.prefix, f"{name}_"))]
    labels += [
        f"ACL of {acl.principal} on the prefix {acl.name}" for acl in image.acls.values() if covers_tenant(tenant, acl)
    ]
    return list(dict.fromkeys([*labels, *(item.label for item in belongings(image, name))]))


def overlap_refusal(name: str, conflicts: Sequence[str]) -> Refusal:
    return Refusal(ErrorCode.POLICY_VIOLATION, overlap_text(name, conflicts))
