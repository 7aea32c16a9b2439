"""Chooses the schemas that a tenant gets from mirrors of selected topics. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

from moldau.core.protocol.mirrors import ALL_TOPICS, MirrorConfig, is_selected
from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import KeyType, SchemasKey
from moldau.core.server.mirror.schemas.schema_log import Entries


@dataclass(frozen=True, slots=True)
class SchemaSelection:
    """Describes which of a source's schemas belong to one tenant."""

    mirrors: tuple[MirrorConfig, ...]  # all mirrors from the source into the tenant
    topics: frozenset[str] = frozenset()  # the source's names of the copied topics
    used_ids: frozenset[int | str] = frozenset()  # the schema ids and GUIDs that were seen in their records

    def apply(self, source: Entries, held: Entries) -> Entries:
        """Return the entries that the tenant should have. `held` has its present entries."""
        # The copied records may outlive a schema at the source, so the tenant keeps it as a soft-deleted version.
        deleted = {key: entry.soft_deleted() for key, entry in held.items() if key.version and key not in source}
        known = {key: entry for key, entry in {**deleted, **source}.items() if not _is_of_a_tenant(key)}
        names = {key.name for key in known if key.name and key.kind is not KeyType.CONTEXT and self._includes(key.name)}
        names |= {_resolve_alias(name, source) for name in names}
        selected = [key for key in known if key.kind is KeyType.SCHEMA and key.name in names]
        in_use = self._in_use(known, held, selected)
        # A subject that is named after a record type comes with all versions, because later records may need them.
        names |= {key.name or "" for key in in_use if is_named_after_record(key)}
        selected = [key for key in known if key.kind is KeyType.SCHEMA and key.name in names]
        versions = _with_references(selected + in_use, known)
        names |= {key.name or "" for key in versions}
        contexts = {subjects.DEFAULT_CONTEXT, subjects.GLOBAL_CONTEXT, *map(subjects.context_of, names)}
        scopes = {None, *names, *contexts, *(f":{context}:" for context in contexts)}
        settings = {key: entry for key, entry in known.items() if key.kind is not KeyType.SCHEMA and key.name in scopes}
        return {**settings, **versions}

    def _includes(self, subject: str) -> bool:
        """Return whether a subject is named after a selected topic, or is added by `schemas.subjects`."""
        if any(mirror.topics == ALL_TOPICS or re.fullmatch(mirror.subjects, subject) for mirror in self.mirrors):
            return True
        topic, _, suffix = subjects.parse(subject).name.rpartition("-")
        if suffix in ("key", "value"):
            return topic in self.topics or any(is_selected(mirror, topic) for mirror in self.mirrors)
        return "." in suffix and topic in self.topics  # Confluent's TopicRecordNameStrategy

    def _in_use(self, known: Entries, held: Entries, selected: Iterable[SchemasKey]) -> list[SchemasKey]:
        """Return one version for each id that records use, and that no selected version has.

        An id never adds the subject of another topic, but it keeps a version that the tenant already has.
        """
        missing = set(self.used_ids).difference(*(known[key].identifiers for key in selected))
        candidates = [key for key in known if is_named_after_record(key) or key in held]
        in_use = []
        for key in sorted((key for key in candidates if missing & known[key].identifiers), key=self._rank):
            if missing & known[key].identifiers:
                missing -= known[key].identifiers
                in_use.append(key)
        return in_use

    def _rank(self, key: SchemasKey) -> tuple[bool, bool, SchemasKey]:
        """Order the versions that share an id, so that other contexts and the names of other topics come last."""
        subject = subjects.parse(key.name or "")
        topic = subject.name.rpartition("-")[0]
        return subject.context != subjects.DEFAULT_CONTEXT, bool(topic) and topic not in self.topics, key


def is_named_after_record(key: SchemasKey) -> bool:
    """Return whether a key is a version whose subject is not `T-key` or `T-value`. Only records show its use."""
    subject = subjects.parse(key.name or "")
    return key.kind is KeyType.SCHEMA and subject.topic == subject.name and not _is_of_a_tenant(key)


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
