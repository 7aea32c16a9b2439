"""The registry's in-memory state: the records of `_schemas`, replayed in order. Only `replay` changes it.

One thread replays while others read; the values that readers get never change.
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from moldau.client.grouping import grouped
from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import (
    KeyType,
    SchemasKey,
    SchemasRecord,
    digest_of,
    parse_key,
    parse_value,
    stored_digest,
)
from moldau.core.protocol.stored.subjects import (
    ANY_CONTEXT,
    DEFAULT_CONTEXT,
    GLOBAL_CONTEXT,
    QualifiedSubject,
    context_of,
)
from moldau.registry.store.tenant_records import TenantKey, from_stored, size_of
from moldau.serialization.registry_client import SchemaReference

logger = logging.getLogger("moldau.registry")

DEFAULT_LEVEL = "BACKWARD"
DEFAULT_MODE = "READWRITE"


@dataclass(frozen=True)
class SchemaVersion:
    """A version of a subject. `fields` holds all fields of its record, including unknown ones."""

    subject: str
    version: int
    id: int
    kind: str
    text: str
    references: tuple[SchemaReference, ...]
    is_deleted: bool
    fields: Mapping[str, Any]
    stored_at_ms: int = 0  # when its record was written

    @property
    def place(self) -> tuple[str, int]:
        """The subject and version number, which identify this version."""
        return self.subject, self.version

    @property
    def metadata(self) -> Any:
        return self.fields.get("metadata")

    @property
    def rule_set(self) -> Any:
        return self.fields.get("ruleSet")

    @cached_property
    def digest(self) -> bytes:
        """The hash of the schema's content, which also serves as its GUID."""
        return stored_digest(self.fields) or digest_of(self.text, self.references, self.metadata, self.rule_set)

    @property
    def guid(self) -> str:
        return str(uuid.UUID(bytes=self.digest))


class RegistryState:
    """The subjects, schemas and settings that were replayed from the topic.

    The top-level state holds the schemas that belong to no tenant. Each tenant has a separate state in `tenants`.
    """

    def __init__(self, id_base: int = 0) -> None:
        self.tenants: dict[TenantKey, RegistryState] = {}
        self.sizes: dict[bytes, int] = {}  # the size of each of a tenant's records, by record key
        self.stored_bytes = 0  # the sum of `sizes`
        self._id_base = id_base
        self.leader = ""  # the address in the latest leader record
        self.leader_cluster = ""  # the id of that leader's cluster; earlier releases did not store it
        self.is_mirrored: bool | None = None  # whether a mirror still writes a tenant's schemas; None if never mirrored
        self._subjects: dict[str, dict[int, SchemaVersion]] = {}
        # The versions that use each schema id, keyed by (context, id). The inner dicts are changed in place, so readers
        # must copy them. Replacing them would be slow, because thousands of subjects may share one schema.
        self._by_id: dict[tuple[str, int], dict[tuple[str, int], SchemaVersion]] = {}
        self._by_digest: dict[tuple[str, str, bytes], int] = {}  # maps (context, kind, digest) to a schema id
        self._settings: dict[SchemasKey, dict[str, Any]] = {}
        # The same JSON key can be encoded in several ways in the topic. This maps each key to all its encodings. A
        # schema version's key has no entry if only the usual encoding occurs.
        self._keys: dict[SchemasKey, tuple[bytes, ...]] = {}
        self._contexts: dict[str, None] = {}
        self._largest: dict[str, int] = {}

    @classmethod
    def of(cls, versions: Iterable[SchemaVersion]) -> RegistryState:
        """Build a state that contains only these versions."""
        state = cls()
        for version in versions:
            state._put(version)
        return state

    def of_tenant(self, tenant: TenantKey) -> RegistryState:
        """Return a tenant's state, or a new empty state if the tenant has stored nothing."""
        return self.tenants.get(tenant) or RegistryState(tenant.id_base)

    def replay(self, key: bytes | None, value: bytes | None, stored_at_ms: int = 0) -> None:
        """Apply one record of the topic."""
        owned = None if key is None else from_stored(key, value)
        if owned is None:
            self._apply(key, value, stored_at_ms)
            return
        tenant, record = owned
        state = self.of_tenant(tenant)
        state._apply(*record, stored_at_ms)
        state._count(record)
        if state.sizes:
            self.tenants[tenant] = state
        else:
            self.tenants.pop(tenant, None)

    def _count(self, record: SchemasRecord) -> None:
        """Update the tenant's stored size for a new record or tombstone."""
        self.stored_bytes += size_of(record) - self.sizes.pop(record.key, 0)
        if record.value is not None:
            self.sizes[record.key] = size_of(record)

    def _apply(self, key: bytes | None, value: bytes | None, stored_at_ms: int) -> None:
        """Apply a record to this state according to its key type. Unknown records are ignored."""
        parsed = parse_key(key)
        if parsed is None or key is None:
            return
        fields = parse_value(value)
        match parsed.kind:
            case KeyType.SCHEMA:
                if parsed in self._keys or key != parsed.encode():
                    self._remember(parsed, key)
                self._replay_schema(parsed, value, fields, stored_at_ms)
            case KeyType.CONFIG | KeyType.MODE:
                self._remember(parsed, key)
                if value is None:
                    self._settings.pop(parsed, None)
                    if self._keys[parsed] == (parsed.encode(),):
                        del self._keys[parsed]
                else:
                    self._settings[parsed] = fields
            case KeyType.DELETE_SUBJECT:
                self._soft_delete(parsed.name or "", fields.get("version"))
            case KeyType.CLEAR_SUBJECT if value is not None:
                self._clear(parsed.name)
            case KeyType.CONTEXT:
                self._contexts.pop(parsed.name or "", None)
                if value is not None:
                    self._contexts[parsed.name or ""] = None
            case KeyType.NOOP:
                self._replay_leader_record(fields)

    def _remember(self, key: SchemasKey, data: bytes) -> None:
        """Record `data` as the current encoding of `key`, keeping its earlier encodings."""
        self._keys[key] = (*(old for old in self._keys.get(key, ()) if old != data), data)

    def _replay_schema(self, key: SchemasKey, value: bytes | None, fields: dict[str, Any], stored_at_ms: int) -> None:
        if value is None:
            self._remove(key.name or "", key.version)
            return
        try:
            version = _version(key, fields, stored_at_ms)
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            logger.warning("skipping the invalid record of version %s of subject %r: %r", key.version, key.name, error)
            return
        self._remove(*version.place)
        self._put(version)

    def _replay_leader_record(self, fields: dict[str, Any]) -> None:
        """Apply a record that names the registry's leader and the largest schema id of each context."""
        leader = fields.get("leader")
        largest = fields.get("largestIds")
        if isinstance(leader, str):
            self.leader_cluster = str(fields.get("cluster", ""))
            self.leader = leader
        self.is_mirrored = fields.get("mirrored", self.is_mirrored)
        for context, number in largest.items() if isinstance(largest, dict) else ():
            if isinstance(number, int):
                self._largest[context] = max(number, self._largest.get(context, 0))

    def _put(self, version: SchemaVersion) -> None:
        """Add a version to the indexes by subject, id and digest."""
        context = context_of(version.subject)
        self._subjects[version.subject] = {**self._subjects.get(version.subject, {}), version.version: version}
        place = context, version.id
        self._by_id.setdefault(place, {})[version.place] = version
        self._by_digest[context, version.kind, version.digest] = version.id
        self._largest[context] = max(version.id, self._largest.get(context, 0))

    def _remove(self, subject: str, number: int) -> None:
        """Remove a version from all indexes, if it exists."""
        versions = dict(self._subjects.get(subject, {}))
        old = versions.pop(number, None)
        if old is None:
            return
        if versions:
            self._subjects[subject] = versions
        else:
            del self._subjects[subject]
        context = context_of(subject)
        with_same_id = self._by_id[context, old.id]
        del with_same_id[old.place]
        if not with_same_id:
            del self._by_id[context, old.id]
            if self._by_digest.get(known := (context, old.kind, old.digest)) == old.id:
                del self._by_digest[known]

    def _soft_delete(self, subject: str, until: Any) -> None:
        """Mark a subject's versions as deleted, up to and including version `until`."""
        for version in list(self._subjects.get(subject, {}).values()):
            if isinstance(until, int) and version.version <= until and not version.is_deleted:
                self._put(replace(version, is_deleted=True, fields={**version.fields, "deleted": True}))

    def _clear(self, scope: str | None) -> None:
        """Permanently remove the soft-deleted versions of a subject, a context or the whole registry."""
        for name, versions in list(self._subjects.items()):
            if subjects.in_scope(name, scope):
                for version in list(versions.values()):
                    if version.is_deleted:
                        self._remove(*version.place)

    # Queries

    def contents(self) -> dict[SchemasKey, Mapping[str, Any]]:
        """Return the fields of all settings and versions by record key, including soft-deleted versions."""
        versions = [version for numbered in list(self._subjects.values()) for version in numbered.values()]
        return {**self._settings, **{SchemasKey(KeyType.SCHEMA, *entry.place): entry.fields for entry in versions}}

    def subjects(self, prefix: str = ANY_CONTEXT, *, deleted: bool = False) -> list[str]:
        """Return the sorted subjects that match `prefix`. `deleted` includes fully soft-deleted subjects."""
        return sorted(
            name
            for name, versions in list(self._subjects.items())
            if subjects.matches(name, prefix) and (deleted or any(not entry.is_deleted for entry in versions.values()))
        )

    def has_name(self, name: str) -> bool:
        """Return whether a version or a setting is stored under this name. Soft-deleted versions count."""
        return name in self._subjects or any(self.setting(kind, name) for kind in (KeyType.CONFIG, KeyType.MODE))

    def has_name_with_prefix(self, prefix: str) -> bool:
        """Return whether a version or a setting is stored under any name that starts with `prefix`."""
        names = [*list(self._subjects), *(key.name or "" for key in list(self._settings))]
        return any(name.startswith(prefix) for name in names)

    def has_subjects(self, scope: str | None) -> bool:
        """Return whether a subject or context has a version that is not deleted. None means the whole registry."""
        return any(subjects.in_scope(name, scope) for name in self.subjects())

    def versions(self, subject: str, *, deleted: bool = False) -> list[SchemaVersion]:
        """Return a subject's versions, oldest first. `deleted` includes soft-deleted versions."""
        versions = self._subjects.get(subject, {})
        return [versions[number] for number in sorted(versions) if deleted or not versions[number].is_deleted]

    def version(self, subject: str, number: int) -> SchemaVersion | None:
        """Return one version of a subject, even if it is soft-deleted, or None."""
        return self._subjects.get(subject, {}).get(number)

    def latest(self, subject: str) -> SchemaVersion | None:
        versions = self.versions(subject)
        return versions[-1] if versions else None

    def with_id(self, schema_id: int, context: str = DEFAULT_CONTEXT) -> list[SchemaVersion]:
        """Return all versions that use this schema id in the context, including soft-deleted versions."""
        return sorted(self._by_id.get((context, schema_id), {}).values(), key=lambda version: version.place)

    def id_of(self, kind: str, digest: bytes, context: str) -> int | None:
        """Return the id of the schema with this digest in the context, or None."""
        return self._by_digest.get((context, kind, digest))

    def with_guid(self, digest: bytes) -> list[SchemaVersion]:
        """Return the versions whose schema has this digest, from all contexts."""
        known = list(self._by_digest.items())
        places = [(context, schema_id) for (context, _, guid), schema_id in known if guid == digest]
        return [version for context, schema_id in places for version in self.with_id(schema_id, context)]

    def referring(self, subject: str, number: int, *, deleted: bool = False) -> Iterator[SchemaVersion]:
        """Yield the versions that refer directly to version `number` of `subject`."""
        for name, versions in list(self._subjects.items()):
            for version in versions.values():
                if version.references and (deleted or not version.is_deleted):
                    used = {(subjects.qualify(ref.subject, name), ref.version) for ref in version.references}
                    if (subject, number) in used:
                        yield version

    def contexts(self) -> list[str]:
        return sorted({DEFAULT_CONTEXT, *list(self._contexts), *(context for context, _ in list(self._by_id))})

    def has_context(self, context: str) -> bool:
        return context == DEFAULT_CONTEXT or context in self._contexts

    def largest_id(self, context: str) -> int:
        """Return the largest schema id ever assigned in the context.

        The result is at least the base of the tenant's id range.
        """
        return max(self._largest.get(context, 0), self._id_base)

    def largest_ids(self) -> dict[str, int]:
        return dict(self._largest)

    # Settings

    def setting(self, kind: KeyType, scope: str | None) -> dict[str, Any] | None:
        """Return the config or mode that is set directly on a subject or context. A `scope` of None is global."""
        return self._settings.get(SchemasKey(kind, scope))

    def effective_setting(self, kind: KeyType, subject: str | None) -> dict[str, Any]:
        """Return a subject's config or mode, including inherited fields.

        A subject inherits each field from its context, and then from the context `.__GLOBAL`. The default context's
        setting is stored with the scope None. Subjects in other contexts do not inherit that setting.
        """
        context = DEFAULT_CONTEXT if subject is None else context_of(subject)
        above = None if context == DEFAULT_CONTEXT else str(QualifiedSubject(context, ""))
        fields: dict[str, Any] = {}
        for scope in dict.fromkeys((str(QualifiedSubject(GLOBAL_CONTEXT, "")), above, subject)):
            fields |= self.setting(kind, scope) or {}
        return fields

    def resolve_alias(self, subject: str) -> str:
        """Return the target of an alias. Any other name is returned unchanged."""
        alias = (self.setting(KeyType.CONFIG, subject) or {}).get("alias")
        return subjects.qualify(alias, subject) if isinstance(alias, str) and alias else subject

    def aliases(self) -> dict[str, list[str]]:
        """Return the aliases, grouped by the subject that they point to."""
        names = sorted(key.name for key in list(self._settings) if key.kind is KeyType.CONFIG and key.name)
        return dict(grouped((subject, name) for name in names if (subject := self.resolve_alias(name)) != name))

    def subjects_with_setting(self, kind: KeyType, context: str) -> list[str]:
        """Return the subjects of a context that have their own config or mode."""
        names = [key.name for key in list(self._settings) if key.kind is kind and key.name]
        return sorted(name for name in names if subjects.parse(name).name and context_of(name) == context)

    def level(self, subject: str | None) -> str:
        """Return the effective compatibility level."""
        return str(self.effective_setting(KeyType.CONFIG, subject).get("compatibilityLevel") or DEFAULT_LEVEL)

    def mode(self, subject: str | None) -> str:
        """Return the effective mode. A global READONLY_OVERRIDE overrides the subject's mode."""
        for_all = str((self.setting(KeyType.MODE, None) or {}).get("mode") or DEFAULT_MODE)
        if for_all == "READONLY_OVERRIDE":
            return for_all
        return str(self.effective_setting(KeyType.MODE, subject).get("mode") or DEFAULT_MODE)

    def keys(self, key: SchemasKey) -> tuple[bytes, ...]:
        """Return all encodings of a key that occur in the topic. The last encoding is the current one."""
        return self._keys.get(key) or (key.encode(),)


def _version(key: SchemasKey, fields: dict[str, Any], stored_at_ms: int) -> SchemaVersion:
    """Build a SchemaVersion from the key and the fields of a SCHEMA record."""
    references = tuple(
        SchemaReference(str(entry["name"]), str(entry["subject"]), int(entry["version"]))
        for entry in fields.get("references") or ()
    )
    number = fields["id"]
    text = fields["schema"]
    if not isinstance(number, int) or not isinstance(text, str):
        raise TypeError("id must be an integer, and schema a string")
    return SchemaVersion(
        subject=key.name or "",
        version=key.version,
        id=number,
        kind=str(fields.get("schemaType") or "AVRO"),
        text=text,
        references=references,
        is_deleted=bool(fields.get("deleted", False)),
        fields=fields,
        stored_at_ms=stored_at_ms,
    )
