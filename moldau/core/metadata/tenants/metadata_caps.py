"""Limits the credentials, ACLs, quotas, group configs and tokens that a tenant may store.

Every node holds the whole metadata in memory, so no tenant may grow it without bound.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence

from moldau.core.metadata import record_serde
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage, QuotaEntity, ResourceType
from moldau.core.metadata.security import delegation_tokens, scram
from moldau.core.metadata.security.client_quotas import USER
from moldau.core.metadata.tenants.limits_config import (
    MAX_ACLS,
    MAX_ENTRY_BYTES,
    MAX_GROUP_CONFIGS,
    MAX_QUOTAS,
    MAX_TOKENS,
    MAX_USERS,
    TenantLimitsConfig,
)
from moldau.core.protocol.stored.metadata import (
    AccessControlEntryRecord,
    ClientQuotaRecord,
    ConfigRecord,
    DelegationTokenRecord,
    UserScramCredentialRecord,
)
from moldau.security.tenants.limit_reached import LimitReached
from moldau.security.tenants.tenant import Tenant, owner_of, tenant_of_principal


def exceeded_cap(
    image: MetadataImage, records: Sequence[MetadataRecord], config: TenantLimitsConfig
) -> LimitReached | None:
    """Return the tenant metadata limit that these records would exceed, or None.

    Existing entries can be changed and deleted even if the tenant has too many.
    """
    if not image.tenants:
        return None
    written: dict[tuple[str, str], set[Hashable]] = {}
    for record in records:
        tenant, setting, key = _entry(image, record)
        if tenant is None:
            continue
        size = len(record_serde.encode(record))
        if size > config.entry_bytes_max:
            return LimitReached(tenant.name, MAX_ENTRY_BYTES, config.entry_bytes_max, f"an entry has {size} bytes")
        written.setdefault((tenant.name, setting), set()).add(key)
    caps = {
        MAX_USERS: config.credentials_max,
        MAX_ACLS: config.acls_max,
        MAX_QUOTAS: config.quotas_max,
        MAX_GROUP_CONFIGS: config.group_configs_max,
        MAX_TOKENS: config.tokens_max,
    }
    for (name, setting), keys in written.items():
        stored = set(_stored(image, image.tenants[name], setting))
        more = len(keys - stored)
        if more and len(stored) + more > caps[setting]:
            return LimitReached(name, setting, caps[setting], f"it has {len(stored)}, and the request adds {more}")
    return None


def _entry(image: MetadataImage, record: MetadataRecord) -> tuple[Tenant | None, str, Hashable]:
    """Return a record's tenant, the name of the limit that applies to it, and its entry's key.

    The tenant is None if no limit applies, for example because the record deletes an entry.
    """
    tenants = image.tenants
    if isinstance(record, UserScramCredentialRecord):
        return tenant_of_principal(tenants, f"User:{record.name}"), MAX_USERS, (record.name, record.mechanism)
    if isinstance(record, AccessControlEntryRecord):
        return tenant_of_principal(tenants, record.principal), MAX_ACLS, record.id
    if isinstance(record, DelegationTokenRecord):
        return tenant_of_principal(tenants, record.owner), MAX_TOKENS, record.token_id
    if isinstance(record, ClientQuotaRecord) and not record.remove:
        entity = frozenset((part.entity_type, part.entity_name) for part in record.entity)
        return tenant_of_principal(tenants, f"User:{_user_of(entity)}"), MAX_QUOTAS, entity
    if isinstance(record, ConfigRecord) and record.resource_type == ResourceType.GROUP and record.value is not None:
        return owner_of(tenants, record.resource_name), MAX_GROUP_CONFIGS, record.resource_name
    return None, "", None


def _stored(image: MetadataImage, tenant: Tenant, setting: str) -> Iterable[Hashable]:
    """Return the keys of a tenant's stored entries that count towards the limit `setting`."""
    users = tenant.stored_user("")
    if setting == MAX_USERS:
        return (key[1:] for key, entry in image.kept.items() if key[0] == scram.KIND and entry.name.startswith(users))
    if setting == MAX_ACLS:
        return (id for id, acl in image.acls.items() if acl.principal.partition(":")[2].startswith(users))
    if setting == MAX_TOKENS:
        return (token.token_id for token in delegation_tokens.tokens(image) if tenant.own_principal(token.owner))
    if setting == MAX_QUOTAS:
        return (entity for entity in image.quotas if _user_of(entity).startswith(users))
    return (name for kind, name in image.configs if kind == ResourceType.GROUP and name.startswith(tenant.prefix))


def _user_of(entity: QuotaEntity) -> str:
    return dict(entity).get(USER) or ""
