"""Applies a write request to one tenant's schemas, and enforces the tenant's limits.

Each tenant has its own subjects, contexts, schema ids and global settings. A tenant at its limit can still delete. The
registry's global mode `READONLY_OVERRIDE` stops the writes of all tenants. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.core.protocol.mirrors import NEW_SUBJECTS_ADVICE
from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import KeyType, SchemasKey, SchemasRecord, encode, parse_key
from moldau.registry import errors
from moldau.registry.changes.schema_changes import RegistryDecision
from moldau.registry.store.state import RegistryState
from moldau.registry.store.tenant_records import MARK, TenantKey, from_stored, size_of, to_stored
from moldau.registry.store.topic import RegistryView

BYTES_MAX = 16 << 20
CONTEXTS_MAX = 100
PURGED_AT_ONCE = 5000  # a purge deletes at most this many records per transaction

Decide = Callable[[RegistryView], RegistryDecision]


@dataclass(frozen=True, slots=True)
class TenantSchemaLimits:
    bytes_max: int = BYTES_MAX
    contexts_max: int = CONTEXTS_MAX


def tenant_view(view: RegistryView, tenant: TenantKey) -> RegistryView:
    state = view.state.of_tenant(tenant)
    return RegistryView(state, view.parser.for_state(state))


def outside_tenants(decide: Decide, view: RegistryView) -> RegistryDecision:
    """Run `decide` for a caller without a tenant. Raise RegistryError if it would write into a tenant's context."""
    decision = decide(view)
    if any(from_stored(record.key, None) for record in decision.records):
        raise errors.not_permitted(
            f"Contexts that begin with {MARK} belong to tenants; use the paths /tenants/NAME/..."
        )
    return decision


def inside_tenant(
    tenant: TenantKey, limits: TenantSchemaLimits, decide: Decide, view: RegistryView, *, by_mirror: bool = False
) -> RegistryDecision:
    """Run `decide` on a tenant's schemas, check the tenant's limits, and convert the records to their stored form."""
    scoped = tenant_view(view, tenant)
    records, answer = decide(scoped)
    if records and scoped.state.is_mirrored and not by_mirror:
        raise errors.not_permitted(
            "A mirror copies this tenant's schemas. Change them at the source until the mirror is promoted. "
            + NEW_SUBJECTS_ADVICE
        )
    if records and view.state.mode(None) == "READONLY_OVERRIDE":
        raise errors.not_permitted("The registry is in read-only mode for all tenants")
    _check_limits(tenant, limits, scoped.state, records)
    stored = [to_stored(tenant, record) for record in [*records, *_after_deletion(scoped.state, records)]]
    for wanted, written in zip(records, stored, strict=False):
        if from_stored(written.key, None) != (tenant, SchemasRecord(wanted.key, None)):
            # The name would not be read back unchanged from its stored form, for example because it nests two contexts.
            raise errors.invalid_subject(_key(wanted).name or "")
    return RegistryDecision(stored, answer)


def purge(tenant: TenantKey, view: RegistryView) -> RegistryDecision:
    """Return tombstones for one batch of a tenant's records, with their count as the response."""
    keys = list(view.state.of_tenant(tenant).sizes)[:PURGED_AT_ONCE]
    return RegistryDecision([to_stored(tenant, SchemasRecord(key, None)) for key in keys], len(keys))


def _key(record: SchemasRecord) -> SchemasKey:
    key = parse_key(record.key)
    assert key is not None
    return key


def _check_limits(
    tenant: TenantKey, limits: TenantSchemaLimits, state: RegistryState, records: list[SchemasRecord]
) -> None:
    """Raise RegistryError if the records would exceed the tenant's limit on bytes or contexts.

    Deletions are always allowed.
    """
    added = [record for record in records if _key(record).kind is not KeyType.DELETE_SUBJECT]
    growth = sum(size_of(record) - state.sizes.get(record.key, 0) for record in added)
    if growth > 0 and state.stored_bytes + growth > limits.bytes_max:
        raise errors.not_permitted(
            f"Tenant {tenant.name} is limited by the registry's --tenant-max-bytes={limits.bytes_max}: it stores "
            f"{state.stored_bytes} bytes, and this needs {growth} more. Delete unused subjects with permanent=true"
        )
    # Deleted contexts count towards the limit, because their largest schema ids stay stored.
    known = state.largest_ids().keys()
    used = {subjects.context_of(key.name or "") for key in map(_key, records) if key.kind is KeyType.SCHEMA}
    if used - known and len(used | known) > limits.contexts_max:
        raise errors.not_permitted(
            f"Tenant {tenant.name} is limited by the registry's --tenant-max-contexts={limits.contexts_max}, which "
            "includes deleted contexts. Use an existing context"
        )


def _after_deletion(state: RegistryState, records: list[SchemasRecord]) -> list[SchemasRecord]:
    """Return the extra records to write when a tenant permanently deletes versions.

    One record stores the largest ids, so that they are never reused. If a subject has no versions left, a tombstone
    removes its soft-delete marker.
    """
    removed = {key for record in records if record.value is None and (key := _key(record)).kind is KeyType.SCHEMA}
    if not removed:
        return []
    more = [SchemasRecord(SchemasKey(KeyType.NOOP).encode(), encode({"largestIds": state.largest_ids()}))]
    for subject in {key.name or "" for key in removed}:
        marker = SchemasKey(KeyType.DELETE_SUBJECT, subject).encode()
        versions = {SchemasKey(KeyType.SCHEMA, *version.place) for version in state.versions(subject, deleted=True)}
        if marker in state.sizes and versions <= removed:
            more.append(SchemasRecord(marker, None))
    return more
