"""Builds the read-only view of a topic's schemas for the tenants that the topic is shared with.

A topic that is shared as `red-orders` has the subjects `red-orders-key` and `red-orders-value`. Referenced schemas
appear in the context `.shared.red-orders`, where they cannot collide with the reader's own subjects. No other subjects
are shared. This module does no I/O.
"""

from __future__ import annotations

import base64
from dataclasses import replace

from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.subjects import DEFAULT_CONTEXT, QualifiedSubject
from moldau.registry.store.state import RegistryState, SchemaVersion

SHARED_CONTEXT = ".shared."
PARTS = ("-key", "-value")

SchemaContent = frozenset[tuple[str, str]]


def topic_named_by(subject: str) -> str | None:
    """Derive a topic name from a subject name. Return None if the subject implies no topic."""
    parsed = subjects.parse(subject)
    if parsed.context.startswith(SHARED_CONTEXT):
        return parsed.context.removeprefix(SHARED_CONTEXT)
    return parsed.topic if parsed.context == DEFAULT_CONTEXT and parsed.name.endswith(PARTS) else None


def content_of(state: RegistryState, version: SchemaVersion) -> SchemaContent:
    """Return the texts of a schema and of everything it refers to, for comparing schemas across tenants.

    Equal ids or GUIDs do not prove that two tenants have the same schema.
    """
    texts = {("", version.text)}
    seen: set[tuple[str, int]] = set()
    waiting = [version]
    while waiting:
        user = waiting.pop()
        for reference in user.references:
            used = state.version(subjects.qualify(reference.subject, user.subject), reference.version)
            if used is not None:
                texts.add((reference.name, used.text))
                if used.place not in seen:
                    seen.add(used.place)
                    waiting.append(used)
    return frozenset(texts)


def shared_state(owner: RegistryState, topic: str, alias: str) -> RegistryState:
    """Return a registry state with the schemas of a shared `topic`. Its subjects are named after `alias`.

    Soft-deleted versions are included, because old records need them.
    """

    def referenced(subject: str) -> str:
        return str(QualifiedSubject(SHARED_CONTEXT + alias, subject))

    shared: dict[tuple[str, int], SchemaVersion] = {}
    waiting = [(alias + part, version) for part in PARTS for version in owner.versions(topic + part, deleted=True)]
    while waiting:
        name, version = waiting.pop()
        if (name, version.version) in shared:
            continue
        references = []
        for reference in version.references:
            target = subjects.qualify(reference.subject, version.subject)
            references.append(reference._replace(subject=referenced(target)))
            if (used := owner.version(target, reference.version)) is not None:
                waiting.append((referenced(target), used))
        # A schema's GUID comes from its digest, which would change when the references are renamed. Keep the original
        # digest, because existing records carry that GUID.
        fields = {**version.fields, "md5": base64.b64encode(version.digest).decode()}
        shared[name, version.version] = replace(version, subject=name, references=tuple(references), fields=fields)
    return RegistryState.of(shared.values())
