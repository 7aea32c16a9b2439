"""Recognizes stream programs and their internal topics, using only a cluster's groups and topic names."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from moldau.client.groups.group_admin import SHARE, STREAMS
from moldau.client.model import CONNECT_WORKER, GroupDescription, TopicDescription
from moldau.client.origins.store import ORIGINS_SUFFIX
from moldau.client.views.store import VIEWS_SUFFIX

KAFKA_STREAMS = "Kafka Streams"
MOLDAU_STREAMS = "Moldau Streams"

_INTERNAL = ("-changelog", "-repartition", "-subscription-registration-topic", "-subscription-response-topic")
_MANIFEST = "-manifest"
MANIFEST_SUFFIX = f"-program{_MANIFEST}"
_OF_PROGRAM = (MANIFEST_SUFFIX, VIEWS_SUFFIX, ORIGINS_SUFFIX, "-rebuild-checkpoint", "-query-key")
_OF_EVENT_STORE = ("keys", "parked", "processes", "snapshots", "turns")
_CONNECT_SUFFIXES = ("offsets", "configs", "status")
# The suffix of a join's internal topic. A user's topic can have the same suffix, so a topic counts as internal only if
# the program's group reads it.
_JOIN_TABLE = "-table"
# Our programs end their client id with the address of their HTTP listener, or with "@" alone.
_OWN_CLIENT_ID = re.compile(rf"(?!{CONNECT_WORKER}).*@(\S+:\d+)?")


class DiscoveredProgram(NamedTuple):
    """A stream program that was recognized from its group. `library` is empty if the group has no members."""

    library: str
    internal_topics: tuple[str, ...]


def discover_programs(groups: Mapping[str, GroupDescription], topics: Iterable[str]) -> dict[str, DiscoveredProgram]:
    """Return the groups that are stream programs, with their libraries and internal topics.

    A group without members counts as a program if it has internal topics, such as a changelog. A manifest or join table
    alone is not enough.
    """
    groups = {name: group for name, group in groups.items() if group.kind != SHARE}
    libraries = {name: library for name, group in groups.items() if (library := _library(group)) or not group.members}
    internal: dict[str, list[str]] = {}
    for topic in topics:
        suffix = next((ending for ending in (*_INTERNAL, _JOIN_TABLE, _MANIFEST) if topic.endswith(ending)), None)
        owner = None if suffix is None else _owner(topic.removesuffix(suffix), libraries)
        if suffix == _MANIFEST and topic != f"{owner}{MANIFEST_SUFFIX}":
            continue
        if owner is not None and (suffix != _JOIN_TABLE or topic in topics_of(groups[owner])):
            internal.setdefault(owner, []).append(topic)
    return {
        name: DiscoveredProgram(library, tuple(internal.get(name, ())))
        for name, library in libraries.items()
        if library or any(topic.endswith(_INTERNAL) for topic in internal.get(name, ()))
    }


def internal_topics(topics: Collection[TopicDescription], groups: Mapping[str, GroupDescription]) -> set[str]:
    """Return the topics in which brokers, registries, Connect workers and stream programs keep their state."""
    names = {topic.name for topic in topics}
    workers = [
        name
        for name, group in groups.items()
        if any(member.client_id.startswith(CONNECT_WORKER) for member in group.members)
    ]
    return {
        *(topic.name for topic in topics if topic.internal or topic.name.startswith("_")),
        *(name for name in names if name.endswith((VIEWS_SUFFIX, ORIGINS_SUFFIX))),
        *names.intersection(f"{name}-{suffix}" for name in ("connect", *workers) for suffix in _CONNECT_SUFFIXES),
        *(name for program in discover_programs(groups, names).values() for name in program.internal_topics),
    }


def internal_by_name(topics: Collection[TopicDescription]) -> set[str]:
    """Return Moldau's internal topics, for a caller that does not know the groups.

    A suffix such as `-changelog` is not enough. Another topic must show that the rest of the name belongs to a program,
    worker or store.
    """
    names = {topic.name for topic in topics}
    programs = {name.removesuffix(MANIFEST_SUFFIX) for name in names if name.endswith(MANIFEST_SUFFIX)}

    def is_internal(name: str) -> bool:
        stem, _, suffix = name.rpartition("-")
        if suffix in _CONNECT_SUFFIXES:
            return all(f"{stem}-{other}" in names for other in _CONNECT_SUFFIXES)
        if suffix in _OF_EVENT_STORE:
            return stem in names and f"{stem}-parked" in names
        return name.endswith(_OF_PROGRAM) or (name.endswith((*_INTERNAL, _JOIN_TABLE)) and bool(_owner(stem, programs)))

    return internal_topics(topics, {}).union(filter(is_internal, names))


def topics_of(group: GroupDescription) -> list[str]:
    """Return the topics that a group is assigned or has offsets for."""
    return sorted({topic for topic, _ in group.partitions})


def reads_only_copies(group: GroupDescription, mirrored: Collection[str]) -> bool:
    """Return whether a group looks like a mirror's copy: it has no members, and all its topics are `mirrored`."""
    topics = topics_of(group)
    return not group.members and bool(topics) and all(topic in mirrored for topic in topics)


def _library(group: GroupDescription) -> str:
    """Return the name of the stream library used by a group's members, or an empty string."""
    if group.kind == STREAMS or group.assignor == "stream":
        return KAFKA_STREAMS
    if any("-StreamThread-" in member.client_id for member in group.members):
        return KAFKA_STREAMS  # recognized by the client id, because the assignor is unset during a rebalance
    is_own = group.members and all(_OWN_CLIENT_ID.fullmatch(member.client_id) for member in group.members)
    return MOLDAU_STREAMS if is_own else ""


def _owner(stem: str, programs: Collection[str]) -> str | None:
    """Return the program in a name of the form `PROGRAM-STORE`, or None.

    Both parts may contain dashes, so the longest matching program name wins.
    """
    while stem := stem.rpartition("-")[0]:
        if stem in programs:
            return stem
    return None
