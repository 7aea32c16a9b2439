"""Chooses the schemas that a tenant gets from mirrors of selected topics. This module does no I/O.

Only the mirrors' settings add a subject. A producer can write any id into its records, so an id never adds anything. It
only keeps what the tenant can already read.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from moldau.core.protocol.mirrors import ALL_TOPICS, MirrorConfig, is_selected
from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import KeyType, SchemasKey
from moldau.core.services.mirror.schemas.schema_log import Entries


class SelectedSchemas(NamedTuple):
    """The entries that a tenant should have, and the names of the subjects that the operator should know about."""

    entries: Entries
    kept: list[str]  # not selected, but the tenant already has them and its records use them
    needed: list[str]  # the records use a version that the tenant does not get
    withheld: list[str]  # all subjects of which the tenant lacks a version
    suspected: list[str]  # keys look as if they use a version that the tenant does not get


@dataclass(frozen=True, slots=True)
class SchemaSelection:
    """Describes which of a source's schemas belong to one tenant."""

    mirrors: tuple[MirrorConfig, ...]  # all mirrors from the source into the tenant
    topics: frozenset[str] = frozenset()  # the source's names of the copied topics
    used_ids: frozenset[int | str] = frozenset()  # the schema ids and GUIDs in their values and headers
    key_ids: frozenset[int | str] = frozenset()  # what looked like ids in their keys

    def apply(self, source: Entries, held: Entries) -> SelectedSchemas:
        """Return what the tenant should have. `held` has its present entries."""
        # The copied records may outlive a schema at the source, so the tenant keeps it as a soft-deleted version.
        deleted = {key: entry.soft_deleted() for key, entry in held.items() if key.version and key not in source}
        known = {key: entry for key, entry in {**deleted, **source}.items() if not _is_of_a_tenant(key)}
        all_versions = {key: entry for key, entry in known.items() if key.kind is KeyType.SCHEMA}
        names = {key.name for key in known if key.name and key.kind is not KeyType.CONTEXT and self._includes(key.name)}
        names |= {_resolve_alias(name, source) for name in names}
        selected = _with_references([key for key in all_versions if key.name in names], known)
        kept = self._kept(all_versions, held, selected)
        versions = _with_references([*selected, *kept], known)
        names |= {key.name or "" for key in versions}
        contexts = {subjects.DEFAULT_CONTEXT, subjects.GLOBAL_CONTEXT, *map(subjects.context_of, names)}
        scopes = {None, *names, *contexts, *(f":{context}:" for context in contexts)}
        settings = {key: entry for key, entry in known.items() if key.kind is not KeyType.SCHEMA and key.name in scopes}
        withheld = {key: entry for key, entry in all_versions.items() if key not in versions}
        return SelectedSchemas(
            {**settings, **versions},
            kept=_subjects_of(kept),
            needed=_subjects_of(self._in_use(self.used_ids, withheld, versions)),
            withheld=_subjects_of(withheld),
            suspected=_subjects_of(self._in_use(self.key_ids - self.used_ids, withheld, versions)),
        )

    def _includes(self, subject: str) -> bool:
        """Return whether a subject is named after a selected topic, or is added by `schemas.subjects`."""
        if any(mirror.topics == ALL_TOPICS or re.fullmatch(mirror.subjects, subject) for mirror in self.mirrors):
            return True
        topic, _, suffix = subjects.parse(subject).name.rpartition("-")
        if suffix in ("key", "value"):
            return topic in self.topics or any(is_selected(mirror, topic) for mirror in self.mirrors)
        return "." in suffix and topic in self.topics  # Confluent's TopicRecordNameStrategy

    def _kept(self, all_versions: Entries, held: Entries, selected: Entries) -> list[SchemasKey]:
        """Return the versions that are not selected, but stay because the tenant has them and its records use them."""
        readable = {key: entry for key, entry in all_versions.items() if key in held and held[key].id == entry.id}
        in_use = self._in_use(self.used_ids | self.key_ids, readable, selected)
        # Later records may use any version of a record type. Of another topic's subject, they use only what was copied.
        record_types = {key.name for key in in_use if _is_named_after_record(key.name or "")}
        return [key for key in readable if key in in_use or key.name in record_types]

    def _in_use(self, ids: Iterable[int | str], candidates: Entries, present: Entries) -> set[SchemasKey]:
        """Return one of the candidates for each of the ids that no present version has."""
        missing = set(ids).difference(*(entry.identifiers for entry in present.values()))
        in_use = set()
        for key in sorted((key for key, entry in candidates.items() if missing & entry.identifiers), key=self._rank):
            if missing & candidates[key].identifiers:
                missing -= candidates[key].identifiers
                in_use.add(key)
        return in_use

    def _rank(self, key: SchemasKey) -> tuple[bool, bool, SchemasKey]:
        """Order the versions that share an id, so that other contexts and the names of other topics come last."""
        subject = subjects.parse(key.name or "")
        topic = subject.name.rpartition("-")[0]
        return subject.context != subjects.DEFAULT_CONTEXT, bool(topic) and topic not in self.topics, key


def _is_named_after_record(name: str) -> bool:
    """Return whether a subject is not `T-key` or `T-value`, so that its name does not say whose it is."""
    subject = subjects.parse(name)
    return subject.topic == subject.name


def _subjects_of(versions: Iterable[SchemasKey]) -> list[str]:
    """Return the subjects of these versions. Those that are named after a record come first."""
    return sorted({key.name or "" for key in versions}, key=lambda name: (not _is_named_after_record(name), name))


def _is_of_a_tenant(key: SchemasKey) -> bool:
    """Return whether an entry belongs to a tenant of the source."""
    return (key.name or "").removeprefix(":").startswith(subjects.TENANT_CONTEXT_PREFIX)


def _resolve_alias(subject: str, source: Entries) -> str:
    config = source.get(SchemasKey(KeyType.CONFIG, subject))
    alias = config and config.fields.get("alias")
    return subjects.qualify(alias, subject) if alias and isinstance(alias, str) else subject


def _with_references(versions: list[SchemasKey], known: Entries) -> Entries:
    """Return these versions, and all versions to which they refer directly or indirectly, in the order of their ids."""
    reached = set()
    waiting = list(versions)
    while waiting:
        key = waiting.pop()
        if key in known and key not in reached:
            reached.add(key)
            for _, subject, version in known[key].references:
                waiting.append(SchemasKey(KeyType.SCHEMA, subjects.qualify(subject, key.name or ""), version))
    return {key: known[key] for key in sorted(reached, key=lambda key: (known[key].id, key))}
