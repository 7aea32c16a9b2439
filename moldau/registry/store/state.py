"""The registry's in-memory state: the records of `_schemas`, replayed in order. Only `replay` changes it.

One thread replays while others read; the values that readers get never change.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import logging
import uuid
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from moldau.registry import subjects
from moldau.registry.store.records import KeyType, SchemasKey, SchemasRecord, encode, parse_key, parse_value
from moldau.registry.store.tenant_records import TenantKey, from_stored, size_of
from moldau.registry.subjects import ANY_CONTEXT, DEFAULT_CONTEXT, GLOBAL_CONTEXT, QualifiedSubject, context_of
from moldau.serialization.registry_client import SchemaReference

logger = logging.getLogger("moldau.registry")

DEFAULT_LEVEL = "BACKWARD"
DEFAULT_MODE = "READWRITE"
DIGEST_BYTES = 16


@dataclass(frozen=True)
class SchemaVersion:
    """A version of a subject. `fields` are its record's, including unknown ones."""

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
        return self.subject, self.version

    @property
    def metadata(self) -> Any:
        return self.fields.get("metadata")

    @property
    def rule_set(self) -> Any:
        return self.fields.get("ruleSet")

    @cached_property
    def digest(self) -> bytes:
        """Equal for equal contents; the GUID of the schema."""
        try:
            stored = base64.b64decode(self.fields.get("md5") or "", validate=True)
        except (binascii.Error, TypeError, ValueError):
            stored = b""
        if len(stored) == DIGEST_BYTES:
            return stored
        return digest_of(self.text, self.references, self.metadata, self.rule_set)

    @property
    def guid(self) -> str:
        return str(uuid.UUID(bytes=self.digest))


def digest_of(text: str, references: tuple[SchemaReference, ...], metadata: Any, rule_set: Any) -> bytes:
    """As Confluent's registry computes it; with metadata or rules it has a form of its own."""
    hashed = hashlib.md5(text.encode(), usedforsecurity=False)
    for each in references:
        hashed.update(each.name.encode() + each.subject.encode() + each.version.to_bytes(4, "big", signed=True))
    for extra in (metadata, rule_set):
        if extra:
            hashed.update(encode(extra))
    return hashed.digest()


class RegistryState:
    """The schemas outside tenants. Each tenant has a state of its own in `tenants`, under its own names."""

    def __init__(self, id_base: int = 0) -> None:
        self.tenants: dict[TenantKey, RegistryState] = {}
        self.sizes: dict[bytes, int] = {}  # of a tenant's records, by key
        self.stored_bytes = 0  # their sum
        self._id_base = id_base
        self.leader = ""  # the address in the latest leader record
        self._subjects: dict[str, dict[int, SchemaVersion]] = {}
        # By context and id. Changed in place: thousands of subjects may have the schema "string". Readers take a copy.
        self._by_id: dict[tuple[str, int], dict[tuple[str, int], SchemaVersion]] = {}
        self._by_digest: dict[tuple[str, str, bytes], int] = {}  # context, kind, digest
        self._settings: dict[SchemasKey, dict[str, Any]] = {}
        self._keys: dict[SchemasKey, tuple[bytes, ...]] = {}  # see `keys`; versions with the usual bytes are left out
        self._contexts: dict[str, None] = {}
        self._largest: dict[str, int] = {}

    @classmethod
    def of(cls, versions: Iterable[SchemaVersion]) -> RegistryState:
        """A state with only these versions."""
        state = cls()
        for version in versions:
            state._put(version)
        return state

    def of_tenant(self, tenant: TenantKey) -> RegistryState:
        """Empty if the tenant has stored nothing."""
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
        self.stored_bytes += size_of(record) - self.sizes.pop(record.key, 0)
        if record.value is not None:
            self.sizes[record.key] = size_of(record)

    def _apply(self, key: bytes | None, value: bytes | None, stored_at_ms: int) -> None:
        found = parse_key(key)
        if found is None or key is None:
            return
        fields = parse_value(value)
        match found.kind:
            case KeyType.SCHEMA:
                if found in self._keys or key != found.encode():
                    self._remember(found, key)
                self._replay_schema(found, value, fields, stored_at_ms)
            case KeyType.CONFIG | KeyType.MODE:
                self._remember(found, key)
                if value is None:
                    self._settings.pop(found, None)
                    if self._keys[found] == (found.encode(),):
                        del self._keys[found]
                else:
                    self._settings[found] = fields
            case KeyType.DELETE_SUBJECT:
                self._soft_delete(found.name or "", fields.get("version"))
            case KeyType.CLEAR_SUBJECT if value is not None:
                self._clear(found.name)
            case KeyType.CONTEXT:
                self._contexts.pop(found.name or "", None)
                if value is not None:
                    self._contexts[found.name or ""] = None
            case KeyType.NOOP:
                self._replay_leader_record(fields)

    def _remember(self, key: SchemasKey, data: bytes) -> None:
        self._keys[key] = (*(each for each in self._keys.get(key, ()) if each != data), data)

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
        leader, largest = fields.get("leader"), fields.get("largestIds")
        if isinstance(leader, str):
            self.leader = leader
        for context, number in largest.items() if isinstance(largest, dict) else ():
            if isinstance(number, int):
                self._largest[context] = max(number, self._largest.get(context, 0))

    def _put(self, version: SchemaVersion) -> None:
        context = context_of(version.subject)
        self._subjects[version.subject] = {**self._subjects.get(version.subject, {}), version.version: version}
        place = context, version.id
        self._by_id.setdefault(place, {})[version.place] = version
        self._by_digest[context, version.kind, version.digest] = version.id
        self._largest[context] = max(version.id, self._largest.get(context, 0))

    def _remove(self, subject: str, number: int) -> None:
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
        for version in list(self._subjects.get(subject, {}).values()):
            if isinstance(until, int) and version.version <= until and not version.is_deleted:
                self._put(replace(version, is_deleted=True, fields={**version.fields, "deleted": True}))

    def _clear(self, scope: str | None) -> None:
        for name, versions in list(self._subjects.items()):
            if _in_scope(name, scope):
                for version in list(versions.values()):
                    if version.is_deleted:
                        self._remove(*version.place)

    # Queries

    def subjects(self, prefix: str = ANY_CONTEXT, *, deleted: bool = False) -> list[str]:
        """Sorted. `deleted` includes subjects whose versions are all soft-deleted."""
        return sorted(
            name
            for name, versions in list(self._subjects.items())
            if subjects.matches(name, prefix) and (deleted or any(not each.is_deleted for each in versions.values()))
        )

    def has_name(self, name: str) -> bool:
        """Whether a version, even a soft-deleted one, or a setting is stored under this name."""
        return name in self._subjects or any(self.setting(kind, name) for kind in (KeyType.CONFIG, KeyType.MODE))

    def has_name_with_prefix(self, prefix: str) -> bool:
        """Whether `has_name` holds for any name that begins with this text."""
        names = [*list(self._subjects), *(key.name or "" for key in list(self._settings))]
        return any(name.startswith(prefix) for name in names)

    def has_subjects(self, scope: str | None) -> bool:
        """Whether a subject, a context, or (None) the registry has a version that is not deleted."""
        return any(_in_scope(name, scope) for name in self.subjects())

    def versions(self, subject: str, *, deleted: bool = False) -> list[SchemaVersion]:
        """Oldest first."""
        found = self._subjects.get(subject, {})
        return [found[number] for number in sorted(found) if deleted or not found[number].is_deleted]

    def version(self, subject: str, number: int) -> SchemaVersion | None:
        """Includes soft-deleted versions."""
        return self._subjects.get(subject, {}).get(number)

    def latest(self, subject: str) -> SchemaVersion | None:
        found = self.versions(subject)
        return found[-1] if found else None

    def with_id(self, schema_id: int, context: str = DEFAULT_CONTEXT) -> list[SchemaVersion]:
        """All versions that have the schema of an id, also deleted ones."""
        return sorted(self._by_id.get((context, schema_id), {}).values(), key=lambda each: each.place)

    def id_of(self, kind: str, digest: bytes, context: str) -> int | None:
        """The id that a context gave to these contents."""
        return self._by_digest.get((context, kind, digest))

    def with_guid(self, digest: bytes) -> list[SchemaVersion]:
        """All versions that have these contents, in all contexts."""
        known = list(self._by_digest.items())
        places = [(context, schema_id) for (context, _, each), schema_id in known if each == digest]
        return [version for context, schema_id in places for version in self.with_id(schema_id, context)]

    def referring(self, subject: str, number: int, *, deleted: bool = False) -> Iterator[SchemaVersion]:
        """The versions whose schemas use this one."""
        for name, versions in list(self._subjects.items()):
            for version in versions.values():
                if version.references and (deleted or not version.is_deleted):
                    used = {(subjects.qualify(each.subject, name), each.version) for each in version.references}
                    if (subject, number) in used:
                        yield version

    def contexts(self) -> list[str]:
        return sorted({DEFAULT_CONTEXT, *list(self._contexts), *(context for context, _ in list(self._by_id))})

    def has_context(self, context: str) -> bool:
        return context == DEFAULT_CONTEXT or context in self._contexts

    def largest_id(self, context: str) -> int:
        """The largest id ever assigned; a tenant's new ids follow its base."""
        return max(self._largest.get(context, 0), self._id_base)

    def largest_ids(self) -> dict[str, int]:
        return dict(self._largest)

    # Settings

    def setting(self, kind: KeyType, scope: str | None) -> dict[str, Any] | None:
        """The explicit setting of a subject or a context, or (None) the global one."""
        return self._settings.get(SchemasKey(kind, scope))

    def effective_setting(self, kind: KeyType, subject: str | None) -> dict[str, Any]:
        """The effective setting: a subject inherits each field from its context, then from the global setting."""
        context = DEFAULT_CONTEXT if subject is None else context_of(subject)
        above = None if context == DEFAULT_CONTEXT else str(QualifiedSubject(context, ""))
        found: dict[str, Any] = {}
        for scope in dict.fromkeys((str(QualifiedSubject(GLOBAL_CONTEXT, "")), above, subject)):
            found |= self.setting(kind, scope) or {}
        return found

    def resolve_alias(self, subject: str) -> str:
        """The target of an alias; any other name is returned unchanged."""
        alias = (self.setting(KeyType.CONFIG, subject) or {}).get("alias")
        return subjects.qualify(alias, subject) if isinstance(alias, str) and alias else subject

    def aliases(self) -> dict[str, list[str]]:
        """The aliases of each subject that has any."""
        found: dict[str, list[str]] = {}
        for key in sorted(key for key in list(self._settings) if key.kind is KeyType.CONFIG and key.name):
            name = key.name or ""
            if (subject := self.resolve_alias(name)) != name:
                found.setdefault(subject, []).append(name)
        return found

    def subjects_with_setting(self, kind: KeyType, context: str) -> list[str]:
        """The subjects of a context that have a setting of their own."""
        names = [key.name for key in list(self._settings) if key.kind is kind and key.name]
        return sorted(name for name in names if subjects.parse(name).name and context_of(name) == context)

    def level(self, subject: str | None) -> str:
        """The effective compatibility level."""
        return str(self.effective_setting(KeyType.CONFIG, subject).get("compatibilityLevel") or DEFAULT_LEVEL)

    def mode(self, subject: str | None) -> str:
        """The effective mode. A global READONLY_OVERRIDE overrides the subject's own."""
        for_all = str((self.setting(KeyType.MODE, None) or {}).get("mode") or DEFAULT_MODE)
        if for_all == "READONLY_OVERRIDE":
            return for_all
        return str(self.effective_setting(KeyType.MODE, subject).get("mode") or DEFAULT_MODE)

    def keys(self, key: SchemasKey) -> tuple[bytes, ...]:
        """All encodings of a key that occur in the topic; the last one is current."""
        return self._keys.get(key) or (key.encode(),)


def _version(key: SchemasKey, fields: dict[str, Any], stored_at_ms: int) -> SchemaVersion:
    references = tuple(
        SchemaReference(str(each["name"]), str(each["subject"]), int(each["version"]))
        for each in fields.get("references") or ()
    )
    number, text = fields["id"], fields["schema"]
    if not isinstance(number, int) or not isinstance(text, str):
        raise TypeError("id or schema has another type")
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


def _in_scope(subject: str, scope: str | None) -> bool:
    if scope is None or subject == scope:
        return True
    wanted = subjects.parse(scope)
    return not wanted.name and wanted.context == context_of(subject)
