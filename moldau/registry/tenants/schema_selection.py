"""Chooses the schemas that a tenant gets from mirrors of selected topics. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from moldau.core.protocol.mirrors import MirrorConfig, is_selected
from moldau.registry import subjects
from moldau.registry.store.records import KeyType, encode
from moldau.registry.store.state import RegistryState, SchemaVersion

Versions = dict[tuple[str, int], SchemaVersion]


def versions_of(state: RegistryState) -> Versions:
    """Return all versions by subject and number. Soft-deleted versions are included, because old records need them."""
    names = state.subjects(deleted=True)
    return {version.place: version for name in names for version in state.versions(name, deleted=True)}


@dataclass
class SchemaSelection:
    """Describes which of a source's schemas belong to one tenant."""

    mirrors: list[MirrorConfig] = field(default_factory=list)
    topics: set[str] = field(default_factory=set)  # the source's names of the copied topics
    used_ids: set[int | str] = field(default_factory=set)  # the schema ids and GUIDs that were seen in their records

    def includes(self, subject: str) -> bool:
        """Return whether a subject is named after a selected topic, or is added by `schemas.subjects`."""
        if any(re.fullmatch(mirror.subjects, subject) for mirror in self.mirrors):
            return True
        topic = _topic_of(subject)
        return bool(topic) and (topic in self.topics or any(is_selected(mirror, topic) for mirror in self.mirrors))

    def apply(self, source: RegistryState, present: RegistryState, *, may_remove: bool = True) -> RegistryState:
        """Return the schemas and settings that the tenant should have. `present` is what it has now.

        An id in a record can keep a subject, but never adds one. Otherwise, a producer could ask for any schema.
        """
        held = versions_of(present)
        # A new copy of the source's topic starts empty, so a schema that it has not reached yet is not deleted.
        unreached = {
            place: version
            for place, version in held.items()
            if version.id > source.largest_id(subjects.context_of(version.subject))
        }
        offered = unreached | versions_of(source)
        known = held | offered
        aliased = {subject for subject, aliases in source.aliases().items() if any(map(self.includes, aliases))}
        selected = [
            version for version in offered.values() if version.subject in aliased or self.includes(version.subject)
        ]
        chosen = _with_references(selected, known)
        in_use = self._in_use(held.values(), chosen)
        # A subject that is named after a record type keeps getting new versions, which later records will need.
        followed = {version.subject for version in in_use if not _topic_of(version.subject)}
        kept = [known[version.place] for version in (in_use if may_remove else held.values())]
        kept += [version for version in offered.values() if version.subject in followed]
        chosen |= _with_references(kept, known)
        wanted = RegistryState.of(chosen.values())
        if unreached:
            self._copy_settings(present, wanted)
        self._copy_settings(source, wanted)
        return wanted

    def _in_use(self, held: Iterable[SchemaVersion], chosen: Versions) -> list[SchemaVersion]:
        """Return the versions that records need, because no chosen version has the same id."""
        missing = self.used_ids - {name for version in chosen.values() for name in (version.id, version.guid)}
        return [version for version in held if version.id in missing or version.guid in missing]

    def _copy_settings(self, source: RegistryState, wanted: RegistryState) -> None:
        """Copy the global configs and modes, and those of the tenant's subjects and contexts."""
        contexts = {*wanted.contexts(), subjects.GLOBAL_CONTEXT}
        for key, fields in source.contents().items():
            if key.kind is KeyType.SCHEMA:
                continue
            scope = subjects.parse(key.name or "")
            is_inherited = not scope.name and scope.context in contexts
            if is_inherited or wanted.has_name(str(scope)) or self.includes(str(scope)):
                wanted.replay(key.encode(), encode(fields))


def _topic_of(subject: str) -> str:
    """Return T for the subjects `T-key` and `T-value` of any context, and an empty string for other subjects."""
    parsed = subjects.parse(subject)
    return "" if parsed.topic == parsed.name else parsed.topic


def _with_references(versions: Iterable[SchemaVersion], known: Mapping[tuple[str, int], SchemaVersion]) -> Versions:
    """Return these versions, and all versions to which they refer directly or indirectly."""
    reached: Versions = {}
    waiting = list(versions)
    while waiting:
        version = waiting.pop()
        if version.place not in reached:
            reached[version.place] = version
            places = [(subjects.qualify(ref.subject, version.subject), ref.version) for ref in version.references]
            waiting += [known[place] for place in places if place in known]
    return reached
