"""Finds the places that have a column's values. `moldau topic lineage` and the console's map both use this module.

It masks only that column, and follows this mask as a real one is followed. Whatever the mask would hide has the column.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from enum import StrEnum

from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectorStatus
from moldau.client.errors import NotFound
from moldau.client.grouping import grouped
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.protocol.derivations import BY_ID, MARK, UNKNOWN_SOURCE, Derivation, copy_of, field_of
from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.lineage.record_parts import PartKind, RecordPart
from moldau.serialization.masks.lineage.schema_columns import SchemaColumns, schema_columns
from moldau.serialization.masks.lineage.survey import ClusterSurvey
from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import FieldMask, TopicMask, column_rules

CLIENTS_WARNING = (
    "A mask applies only in the console and on the SQL port. It does not restrain a Kafka client that has the right "
    "to read a topic."
)
_NAMES_SHOWN = 10


class UnknownColumn(NotFound):
    """A topic declares its columns, and none has the given name."""


class PlaceKind(StrEnum):
    TOPIC = "topic"
    VIEW = "view"
    PROGRAM = "program"  # all internal topics of a stream program
    SHARE = "share"
    SINK = "sink"


class Protection(StrEnum):
    """Says how a place shows the column. The members are in order of rising protection."""

    IN_CLEAR = "in clear"  # no mask applies to a sink
    NOT_MASKED = "not masked"
    RELEASED = "released"
    MASKED = "masked"


def weakest(protections: Iterable[Protection]) -> Protection:
    return min(protections, key=list(Protection).index)


@dataclass(frozen=True, slots=True)
class ColumnPlace:
    """A place that has a column's values. A topic has several places if its parts differ in their protection.

    Attributes:
        name: The name of the topic, program or sink. For a share, it is the tenant's name for the topic, with a prefix.
        kind: What the place is.
        parts: The parts of the records that have the column, such as `column mail` or `key`. A sink lists none.
        protection: Whether those parts are masked.
        topics: The topics behind a program, a share or a sink.
        tenant: The tenant with which the topic is shared.
    """

    name: str
    kind: PlaceKind
    parts: tuple[str, ...]
    protection: Protection
    topics: tuple[str, ...] = ()
    tenant: str = ""

    @property
    def description(self) -> str:
        """Says where this place has the column."""
        match self.kind:
            case PlaceKind.SINK:
                return f"reads {_listed(self.topics)}"
            case PlaceKind.PROGRAM:
                return f"{len(self.topics)} internal topic{'s' if len(self.topics) > 1 else ''}"
            case PlaceKind.SHARE:
                return f"{', '.join(self.parts)} ({self.topics[0]}, shared with the tenant {self.tenant})"
            case _:
                return ", ".join(self.parts)


@dataclass(frozen=True, slots=True)
class ColumnLineage:
    """The places of a column, starting with its own topic. Each note is a sentence for the user."""

    places: Sequence[ColumnPlace]
    notes: Sequence[str]


def column_lineage(
    masks: ServerMasks,
    user: Connection,
    topic: str,
    column: str,
    *,
    registry: str = "",
    connectors: Iterable[ConnectorStatus] = (),
) -> ColumnLineage:
    """Return the places of a column that a user may see, and how the rules of `masks` treat each of them.

    Raise NotFound if the user sees no such topic, or if the topic's columns are known and lack this one. Raise
    ConfigError for an invalid name, and another MoldauError if the cluster cannot be read.
    """
    if not all(column.split(".")):
        raise ConfigError(f"{column!r} is not a column; name one such as email or address.street")
    survey = ClusterSurvey(user, registry)
    if topic not in survey.topics:
        problem = f"the topic {topic} does not exist, or you may not describe it"
        raise NotFound(problem + _suggestion(topic, survey.topics))
    return _ColumnTrace(survey, masks, registry, topic, column).lineage(connectors)


class _ColumnTrace:
    """Follows one column through the topics of a survey."""

    def __init__(self, survey: ClusterSurvey, masks: ServerMasks, registry: str, topic: str, column: str) -> None:
        self._survey = survey
        self._topic = topic
        self._column = column
        self._notes: list[str] = []
        self._rules = survey.login.by_full_name(masks.rules)
        self._resolver = masks.resolver(survey.login.connection, registry)
        self._resolver.load(survey.topics)
        self._origins = {name: self._resolver.derivations(name) for name in survey.topics}
        self._root = self._resolver.full_name(topic)
        self._schemas = SchemaColumns()
        try:
            self._schemas = schema_columns(registry, survey.login.connection.settings, topic)
        except (MoldauError, ValueError) as error:
            self._notes.append(f"The column may have other names, because the schemas cannot be read: {error}.")
        self._probe = self._probe_mask()

    def lineage(self, connectors: Iterable[ConnectorStatus]) -> ColumnLineage:
        self._check_column()
        survey = self._survey
        derived = (name for name, rows in self._origins.items() if any(row.source == self._root for row in rows))
        by_topic = {name: found for name in (self._topic, *derived) if (found := self._topic_places(name))}
        internal = by_topic.keys() & survey.programs.keys() - {self._topic}
        places = [place for name, found in by_topic.items() if name not in internal for place in found]
        for program, names in grouped((survey.programs[name], name) for name in sorted(internal)).items():
            places.append(_program_place(program, [place for name in names for place in by_topic[name]]))
        places += self._share_places(by_topic)
        for sink, read in sorted(survey.sinks(connectors).items()):
            if topics := tuple(sorted(read.intersection(by_topic))):
                places.append(ColumnPlace(sink, PlaceKind.SINK, (), Protection.IN_CLEAR, topics))
        return ColumnLineage(places, [*self._notes, *self._remarks(by_topic)])

    def _probe_mask(self) -> TopicMask:
        """Return the mask that hides the column in its own topic, under all its names."""
        (rule,) = column_rules(self._root, self._column).of(self._root).value
        is_in_key = self._topic in self._survey.views and rule.fields[0][0] in self._survey.columns(self._topic).key
        key = [FieldMask(whole=True)] if is_in_key else []  # a view's origins do not link its key to its own columns
        return TopicMask(key, [replace(rule, fields=rule.paths(self._schemas.synonyms))])

    def _check_column(self) -> None:
        """Raise UnknownColumn if the topic declares its columns and lacks this one. Add a note if it is unsure."""
        columns = self._survey.columns(self._topic)
        declared = columns.current | columns.former | self._schemas.names
        names = declared.union(*(_columns_named(self._root, rows) for rows in self._origins.values()))
        if self._column in names or self._column.partition(".")[0] in names:
            return
        suggestion = _suggestion(self._column, names)
        if columns.current or self._schemas.is_complete:
            listing = f"; it has {_listed(sorted(declared))}"
            raise UnknownColumn(f"the topic {self._topic} has no column {self._column}{suggestion or listing}")
        note = f"Check the spelling of {self._column}: no declaration or schema of {self._topic} names this column"
        self._notes.append(note + (suggestion or "."))

    def _topic_places(self, topic: str) -> list[ColumnPlace]:
        """Return the places of a topic. There are none if the topic does not have the column."""
        kind = PlaceKind.VIEW if topic in self._survey.views else PlaceKind.TOPIC
        name = self._resolver.full_name(topic)
        parts = self._parts(topic, name, self._origins[topic], self._resolver.mask(topic))
        return [ColumnPlace(topic, kind, labels, protection) for protection, labels in parts.items()]

    def _share_places(self, topics: Collection[str]) -> Iterator[ColumnPlace]:
        """Yield the places of the shares of some topics."""
        for share in self._survey.shares:
            if share.topic in topics:
                actual = own = self._rules.of(share.name)
                if self._rules.follows_origins:
                    actual = share.mask(self._resolver.masks([share.topic])[share.topic], self._rules)
                actual = self._survey.as_shown(share.topic, actual, own)
                origins = self._origins[share.topic] | copy_of(share.topic, share.name)
                for protection, labels in self._parts(share.topic, share.name, origins, actual).items():
                    yield ColumnPlace(share.name, PlaceKind.SHARE, labels, protection, (share.topic,), share.tenant)

    def _parts(
        self, topic: str, name: str, origins: Collection[Derivation], actual: TopicMask
    ) -> Mapping[Protection, tuple[str, ...]]:
        """Return the parts of a topic's records that have the column, by their protection under the mask `actual`.

        `name` is the full name of the topic or of its share.
        """
        parts = self._survey.hidden_parts(topic, self._followed(name, origins, lambda _: frozenset()))
        unreleased = self._followed(name, origins, self._rules.released)
        # A rule can release some columns of a value that is otherwise hidden as a whole.
        released = sorted({column for rule in unreleased.value for column in rule.shown})
        parts += [RecordPart(PartKind.COLUMN, (column,)) for column in released]

        def protection(part: RecordPart) -> Protection:
            if part.is_hidden_by(actual, self._schemas.synonyms if topic == self._topic else {}):
                return Protection.MASKED
            return Protection.NOT_MASKED if part.is_hidden_by(unreleased) else Protection.RELEASED

        labels = grouped((protection(part), str(part)) for part in parts)
        return {state: tuple(dict.fromkeys(texts)) for state, texts in labels.items()}

    def _followed(
        self, name: str, origins: Collection[Derivation], released: Callable[[str], frozenset[str]]
    ) -> TopicMask:
        """Return the mask that the topic with this full name would have if only the column were masked."""

        def own_mask(source: str) -> TopicMask:
            return self._probe if source == self._root else TopicMask()

        return inherited_masks(origins, [name], own_mask, released)[name]

    def _remarks(self, topics: Collection[str]) -> Iterator[str]:
        """Yield the sentences that explain the masks of the listed `topics`, and why others may be missing."""
        if not self._rules:
            yield "No masking rules are given, so nothing is masked."
        elif not self._rules.follows_origins:
            yield "Masks do not follow their data, because follow-origins is not true."
        elif shared := [name for name in topics if any(row.source.startswith(BY_ID) for row in self._origins[name])]:
            yield (
                f"All of {_listed(shared)} counts as masked, because the data comes from another tenant. Only an "
                "operator's login can tell which of it is masked."
            )
        if unreadable := self._survey.unreadable:
            yield f"The list may be incomplete, because you may not read the origins in {_listed(unreadable)}."
        damaged = [name for name, rows in self._origins.items() if any(row.source == UNKNOWN_SOURCE for row in rows)]
        if damaged:
            yield f"The list may be incomplete, because the origins of {_listed(damaged)} are damaged."


def _program_place(program: str, places: Sequence[ColumnPlace]) -> ColumnPlace:
    """Merge the places of a program's internal topics. The result has the weakest of their protections."""
    parts = tuple(dict.fromkeys(part for place in places for part in place.parts))
    topics = tuple(dict.fromkeys(place.name for place in places))
    return ColumnPlace(program, PlaceKind.PROGRAM, parts, weakest(place.protection for place in places), topics)


def _columns_named(topic: str, derivations: Iterable[Derivation]) -> Iterator[str]:
    """Yield the columns of a topic that some derivations write or read."""
    for row in derivations:
        for name, part in ((row.topic, row.part), (row.source, row.source_part)):
            if name == topic and not part.startswith(MARK):
                yield from (field_of(part), part.partition(".")[0])


def _suggestion(name: str, known: Iterable[str]) -> str:
    """Return the end of a message that suggests a similar name, or an empty string."""
    by_lower_case = {other.lower(): other for other in sorted(known)}
    close = get_close_matches(name.lower(), by_lower_case, 1)
    return f"; did you mean {by_lower_case[close[0]]}?" if close else ""


def _listed(names: Sequence[str]) -> str:
    more = len(names) - _NAMES_SHOWN
    return ", ".join(names[:_NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")
