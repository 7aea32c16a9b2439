"""Decides how mirrors affect the creation and deletion of tenants."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType, TopicImage
from moldau.core.metadata.mirrors.acl_sync import copied_acl_id
from moldau.core.metadata.mirrors.mirrored_topics import active_mirrors, all_mirrors, mirror_of
from moldau.core.metadata.tenants import tenant_resources
from moldau.core.protocol.mirrors import AWAITS_TENANT, MIRROR_RESOURCE, PROMOTED, MirrorConfig
from moldau.security.tenants.settings import SCHEMAS_ID
from moldau.security.tenants.tenant import NAME_SEPARATOR


def topics_awaiting_tenants(image: MetadataImage, config: MirrorConfig, topics: Iterable[TopicImage]) -> dict[str, str]:
    """Find the topics whose tenant exists only at the source. Return mirror settings that record their owners.

    These settings are stored when the mirror is promoted. Without these settings, the promoted topics would look like
    local topics whose names happen to start with the tenant's prefix.
    """
    missing = set(config.source_tenants).difference(image.tenants)
    owners = {topic.id: topic.name.partition(NAME_SEPARATOR)[0] for topic in topics if NAME_SEPARATOR in topic.name}
    return {AWAITS_TENANT + id.hex(): owner for id, owner in owners.items() if owner in missing}


def without_copies(image: MetadataImage, tenant: str, *, was_deleted: bool) -> MetadataImage:
    """Return the metadata without the topics, ACLs and group configs mirrored from clusters that have this tenant.

    These copies already belong to the tenant at the source, so they do not prevent creating the tenant here.

    `was_deleted` says that this cluster once had a tenant with this name. The copies of promoted mirrors then stay in
    the result, because they may hold the deleted tenant's data.
    """
    for mirror, config in all_mirrors(image).items():
        if tenant in config.source_tenants and not (was_deleted and config.state == PROMOTED):
            stored = image.config(MIRROR_RESOURCE, mirror)
            topics = {
                name: topic
                for name, topic in image.topics_by_name.items()
                if mirror_of(image, name) != mirror and stored.get(AWAITS_TENANT + topic.id.hex()) != tenant
            }
            acls = {id: acl for id, acl in image.acls.items() if id != copied_acl_id(mirror, config, acl)}
            configs = {key: settings for key, settings in image.configs.items() if key[0] != ResourceType.GROUP}
            image = replace(image, topics_by_name=topics, acls=acls, configs=configs)
    return image


def inherited_settings(image: MetadataImage, tenant: str) -> dict[str, str]:
    """Return the setting that points a new tenant to its mirrored schemas.

    The result is empty if no mirror has copied the tenant's schemas.
    """
    mirrors = sorted(all_mirrors(image).values(), key=lambda config: -config.created_ms)  # the newest mirror decides
    pairs = (pair.partition(":") for config in mirrors for pair in config.schemas_ids)
    return next(({SCHEMAS_ID: id} for name, _, id in pairs if name == tenant), {})


def deletion_problem(image: MetadataImage, tenant: str) -> Refusal | None:
    """Return an error if a mirror writes into the tenant, because it would copy the deleted data again."""
    writers = {mirror_of(image, topic) for topic in tenant_resources.topics(image, tenant)}
    for name, config in active_mirrors(image).items():
        if config.tenant == tenant or (name in writers and tenant in config.source_tenants):
            step = "Promote the mirror" if config.tenant else "Delete the tenant at the source, or promote the mirror"
            return Refusal(ErrorCode.INVALID_REQUEST, f"Mirror {name} copies into tenant {tenant}. {step} first.")
    return None
