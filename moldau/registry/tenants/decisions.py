"""Each tenant has its own subjects, contexts, schema ids, global compatibility level and mode.

- The tenant's own ACLs apply. Its administrators may change its global settings and import schemas.
- Its schema ids begin at a number between one million and two billion, which follows from the tenant's id.
- The registry's option `--tenant-max-bytes` (16 MiB) limits the tenant's records in `_schemas`, counting 512 more bytes
  for each. A tenant at the limit can still delete.
- `--tenant-max-contexts` (100) limits its contexts, including deleted ones.
- The registry's global mode `READONLY_OVERRIDE` stops the writes of all tenants.

Implementation:
Turns a decision about a tenant's schemas into the records of `_schemas`, within the tenant's limits. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.registry import errors, subjects
from moldau.registry.changes.schema_changes import RegistryDecision
from moldau.registry.store.records import KeyType, SchemasKey, SchemasRecord, encode, parse_key
from moldau.registry.store.state import RegistryState
from moldau.registry.store.tenant_records import MARK, TenantKey, from_stored, size_of, to_stored
from moldau.registry.store.topic import RegistryView

BYTES_MAX = 16 << 20
CONTEXTS_MAX = 100
PURGED_AT_ONCE = 5000  # records in one transaction

Decide = Callable[[RegistryView], RegistryDecision]


@dataclass(frozen=True, slots=True)
class TenantSchemaLimits:
    bytes_max: int = BYTES_MAX
    contexts_max: int = CONTEXTS_MAX


def tenant_view(view: RegistryView, tenant: TenantKey) -> RegistryView:
    state = view.state.of_tenant(tenant)
    return RegistryView(state, view.parser.for_state(state))


def outside_tenants(decide: Decide, view: RegistryView) -> RegistryDecision:
    """Decide for a caller without a tenant, who must not write into a tenant's context."""
    decision = decide(view)
    if any(from_stored(each.key, None) for each in decision.records):
        raise errors.not_permitted(
            f"Contexts that begin with {MARK} belong to tenants; use the paths /tenants/NAME/..."
        )
    return decision


def inside_tenant(
    tenant: TenantKey, limits: TenantSchemaLimits, decide: Decide, view: RegistryView
) -> RegistryDecision:
    own = tenant_view(view, tenant)
    records, answer = decide(own)
    if records and view.state.mode(None) == "READONLY_OVERRIDE":
        raise errors.not_permitted("The registry is in read-only mode for all tenants")
    _check_limits(tenant, limits, own.state, records)
    stored = [to_stored(tenant, each) for each in [*records, *_after_deletion(own.state, records)]]
    for wanted, written in zip(records, stored, strict=False):
        if from_stored(written.key, None) != (tenant, SchemasRecord(wanted.key, None)):
            raise errors.invalid_subject(_key(wanted).name or "")  # such as a context inside a context
    return RegistryDecision(stored, answer)


def purge(tenant: TenantKey, view: RegistryView) -> RegistryDecision:
    """Delete some of a tenant's records. The response is their number."""
    keys = list(view.state.of_tenant(tenant).sizes)[:PURGED_AT_ONCE]
    return RegistryDecision([to_stored(tenant, SchemasRecord(key, None)) for key in keys], len(keys))


def _key(record: SchemasRecord) -> SchemasKey:
    key = parse_key(record.key)
    assert key is not None
    return key


def _check_limits(
    tenant: TenantKey, limits: TenantSchemaLimits, state: RegistryState, records: list[SchemasRecord]
) -> None:
    """A tenant over its limits can still delete."""
    added = [each for each in records if _key(each).kind is not KeyType.DELETE_SUBJECT]
    growth = sum(size_of(each) - state.sizes.get(each.key, 0) for each in added)
    if growth > 0 and state.stored_bytes + growth > limits.bytes_max:
        raise errors.not_permitted(
            f"Tenant {tenant.name} is limited by the registry's --tenant-max-bytes={limits.bytes_max}: it stores "
            f"{state.stored_bytes} bytes, and this needs {growth} more. Delete unused subjects with permanent=true"
        )
    # The largest id of a context is kept after its deletion.
    known = state.largest_ids().keys()
    used = {subjects.context_of(key.name or "") for key in map(_key, records) if key.kind is KeyType.SCHEMA}
    if used - known and len(used | known) > limits.contexts_max:
        raise errors.not_permitted(
            f"Tenant {tenant.name} is limited by the registry's --tenant-max-contexts={limits.contexts_max}, which "
            "includes deleted contexts. Use an existing context"
        )


def _after_deletion(state: RegistryState, records: list[SchemasRecord]) -> list[SchemasRecord]:
    """Keep the largest ids, which must not be reused, and release the last record of a subject that is gone."""
    removed = {key for each in records if each.value is None and (key := _key(each)).kind is KeyType.SCHEMA}
    if not removed:
        return []
    more = [SchemasRecord(SchemasKey(KeyType.NOOP).encode(), encode({"largestIds": state.largest_ids()}))]
    for subject in {key.name or "" for key in removed}:
        marker = SchemasKey(KeyType.DELETE_SUBJECT, subject).encode()
        versions = {SchemasKey(KeyType.SCHEMA, *each.place) for each in state.versions(subject, deleted=True)}
        if marker in state.sizes and versions <= removed:
            more.append(SchemasRecord(marker, None))
    return more
