"""A tenant cannot be created while something exists that it would take over or be exposed to. For `red`, that is:

- a topic, group or transactional id that starts with `red.`, or a topic that starts with `red_`;
- a user, super user, quota, delegation token or ACL of `red/...`;
- an ACL on a name that starts with `red.`, or an ACL on a prefix such as `re`.

Implementation:
What the metadata holds under a tenant's name: it blocks the tenant's creation, and is removed with it. Pure.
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
    """A thing of a tenant as messages name it, and a record that removes it or a part of it."""

    label: str
    removal: MetadataRecord


def topics(image: MetadataImage, name: str) -> list[str]:
    prefix = Tenant(name=name).prefix
    return sorted(topic for topic in image.topics_by_name if topic.startswith(prefix))


def belongings(image: MetadataImage, name: str, *, group_configs: bool = True) -> Iterator[Belonging]:
    """The tenant's users, delegation tokens, ACLs, quotas and group configs."""
    tenant = Tenant(name=name)
    for record in image.kept.values():
        if isinstance(record, UserScramCredentialRecord) and tenant.own_user(record.name) is not None:
            removal = RemoveUserScramCredentialRecord(name=record.name, mechanism=record.mechanism)
            yield Belonging(f"user {record.name}", removal)
        elif isinstance(record, DelegationTokenRecord) and any(
            tenant.own_principal(each) is not None for each in (record.owner, record.requester, *record.renewers)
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
    """What a new tenant would take over or be exposed to. The topic `red_x` would collide with the tenant's `x`."""
    tenant = Tenant(name=name)
    found = [f"topic {topic}" for topic in image.topics_by_name if topic.startswith((tenant.prefix, f"{name}_"))]
    found += [
        f"ACL of {acl.principal} on the prefix {acl.name}" for acl in image.acls.values() if covers_tenant(tenant, acl)
    ]
    return list(dict.fromkeys([*found, *(each.label for each in belongings(image, name))]))


def overlap_refusal(name: str, found: Sequence[str]) -> Refusal:
    return Refusal(ErrorCode.POLICY_VIOLATION, overlap_text(name, found))
