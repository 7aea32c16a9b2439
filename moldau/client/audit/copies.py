"""Finds the copies of a topic in the `origins` events of an audit log.

A copy is a topic that is derived from the topic at any depth. Topics are known by their names, so a name that once
belonged to a copy stays one.
"""

from __future__ import annotations

from collections import defaultdict

from moldau.core.protocol.derivations import BY_ID, OUTSIDE, UNKNOWN_SOURCE, decode_declaration


class TopicSources:
    """The sources that topics have declared."""

    def __init__(self) -> None:
        self._sources: dict[str, set[str]] = {}
        self._names_by_id: dict[str, str] = {}

    def __len__(self) -> int:
        """Return the number of topics that have declared sources."""
        return len(self._sources)

    def add(self, topic: str, topic_id: str, declaration: str) -> None:
        """Take an `origins` event.

        A declaration also repeats the derivations of the topic's sources. All sources count for the declaring topic
        alone, so that the writer of one topic cannot make another topic a copy.
        """
        self._names_by_id[BY_ID + topic_id] = topic
        if declaration:
            sources = (row.source.removeprefix(OUTSIDE) for row in decode_declaration(topic, declaration))
            self._sources.setdefault(topic, set()).update(sources)

    def copies_of(self, topic: str) -> set[str]:
        """Return the topics that are derived from a topic."""
        return self._derived_from({topic}) - {topic}

    def uncertain(self) -> set[str]:
        """Return the topics that are derived from a damaged declaration, or from an id that the log does not have."""
        sources = set[str]().union(*self._sources.values()) - self._names_by_id.keys()
        return self._derived_from({source for source in sources if source.startswith((BY_ID, UNKNOWN_SOURCE))})

    def _derived_from(self, roots: set[str]) -> set[str]:
        derived: defaultdict[str, set[str]] = defaultdict(set)
        for topic, sources in self._sources.items():
            for source in sources:
                derived[self._names_by_id.get(source, source)].add(topic)
        found: set[str] = set()
        newest = roots
        while newest := {topic for source in newest for topic in derived[source]} - found:
            found |= newest
        return found
