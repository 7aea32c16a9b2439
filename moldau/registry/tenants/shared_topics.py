"""If a topic is shared as `red-orders`, its readers get the read-only subjects `red-orders-key` and `red-orders-value`.

They can also fetch those schemas by id or GUID. The versions that the schemas refer to appear in the context
`.shared.red-orders`, where they cannot collide with the reader's own subjects. Aliases, subjects that are named after
records, and subjects in a named context are not shared. The end of a share takes effect with the next request.

Implementation:
This module does no I/O.
"""

from __future__ import annotations

import base64
from dataclasses import replace

from moldau.registry import subjects
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.registry.subjects import DEFAULT_CONTEXT, QualifiedSubject

SHARED_CONTEXT = ".shared."
PARTS = ("-key", "-value")

SchemaContent = frozenset[tuple[str, str]]


def topic_named_by(subject: str) -> str | None:
    """The shared topic that a subject would belong to."""
    found = subjects.parse(subject)
    if found.context.startswith(SHARED_CONTEXT):
        return found.context.removeprefix(SHARED_CONTEXT)
    return found.topic if found.context == DEFAULT_CONTEXT and found.name.endswith(PARTS) else None


def content_of(state: RegistryState, version: SchemaVersion) -> SchemaContent:
    """Its text and all texts that it refers to. Equal ids, GUIDs and references say nothing across tenants."""
    found = {("", version.text)}
    seen: set[tuple[str, int]] = set()
    waiting = [version]
    while waiting:
        user = waiting.pop()
        for each in user.references:
            used = state.version(subjects.qualify(each.subject, user.subject), each.version)
            if used is not None:
                found.add((each.name, used.text))
                if used.place not in seen:
                    seen.add(used.place)
                    waiting.append(used)
    return frozenset(found)


def shared_state(owner: RegistryState, topic: str, alias: str) -> RegistryState:
    """The schemas of the owner's `topic` for a reader that calls it `alias`. Old records need deleted versions too."""

    def referenced(subject: str) -> str:
        return str(QualifiedSubject(SHARED_CONTEXT + alias, subject))

    found: dict[tuple[str, int], SchemaVersion] = {}
    waiting = [(alias + part, each) for part in PARTS for each in owner.versions(topic + part, deleted=True)]
    while waiting:
        name, version = waiting.pop()
        if (name, version.version) in found:
            continue
        references = []
        for each in version.references:
            target = subjects.qualify(each.subject, version.subject)
            references.append(each._replace(subject=referenced(target)))
            if (used := owner.version(target, each.version)) is not None:
                waiting.append((referenced(target), used))
        # Records may carry the GUID, which must not change with the references' names.
        fields = {**version.fields, "md5": base64.b64encode(version.digest).decode()}
        found[name, version.version] = replace(version, subject=name, references=tuple(references), fields=fields)
    return RegistryState.of(found.values())
