"""Computes the masks that topics inherit from the topics that they are derived from. It does no I/O.

A part of a record is hidden if any part from which it is computed is hidden, even in part. Masks only grow during the
computation, so it also ends for topics that are derived from themselves or from each other.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import takewhile

from moldau.client.origins.store import COPYING_HEADERS
from moldau.core.protocol.derivations import (
    ALL_HEADERS,
    COPIED,
    HEADER,
    HEADERS,
    KEY,
    MARK,
    OTHER_FIELDS,
    VALUE,
    Derivation,
    field_of,
)
from moldau.serialization.masks.path_overlap import ENVELOPES, WILDCARDS, masked_inside
from moldau.serialization.masks.rules import ANY_HEADER, FieldMask, FieldPath, TopicMask

RELEASED_KEY = "_key"  # in a rule's `release`, this name stands for the record key
# Topics that copy each other's members could make paths grow for ever. Beyond these limits, a whole field is hidden.
_DEPTH_MAX = 16
_RULES_MAX = 1000


@dataclass(slots=True)
class _GrowingMask:
    """A topic's mask while it is computed. The dicts are ordered sets."""

    released: frozenset[str]
    key: dict[FieldMask, None] = field(default_factory=dict)
    value: dict[FieldMask, None] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    key_fields: dict[FieldMask, None] = field(default_factory=dict)

    @property
    def size(self) -> int:
        return len(self.key) + len(self.value) + len(self.headers) + len(self.key_fields)

    def frozen(self) -> TopicMask:
        return TopicMask(list(self.key), list(self.value), dict(self.headers), list(self.key_fields))

    def inherit(self, row: Derivation, source: TopicMask) -> None:
        """Add what a derivation passes on from its source, which has the mask `source`."""
        _, part, _, source_part = row
        if part == OTHER_FIELDS:
            self.value |= dict.fromkeys(filter(None, map(self._without_released, source.value)))
        elif part == HEADERS:
            self.headers = {**dict(source.headers), **self.headers}
        elif source_part.endswith(COPIED) and (part == KEY or not part.startswith(MARK)):
            for inner, replacement in _masked_in_field(source, source_part):
                self._hide_inside(part, inner, replacement)
        elif (text := next(_replacements(source, source_part), None)) is not None:
            self._hide(part, text, _wrappers(source, source_part) if row.source == row.topic else [])
        if part == source_part == KEY and RELEASED_KEY not in self.released:
            self.key_fields |= dict.fromkeys(source.key_fields)

    def _hide(self, part: str, text: str, wrappers: Iterable[FieldPath]) -> None:
        if part == KEY:
            if RELEASED_KEY not in self.released:
                self.key[FieldMask(whole=True, text=text)] = None
        elif part == VALUE:
            self.value[FieldMask(whole=True, text=text, shown=self.released)] = None
        elif part.startswith(HEADER):
            self.headers.setdefault(ANY_HEADER if part == ALL_HEADERS else part.removeprefix(HEADER).lower(), text)
        else:
            self._hide_paths(part, {(*wrapper, *part.split(".")) for wrapper in [(), *wrappers]}, text)

    def _hide_inside(self, part: str, inner: FieldPath, text: str) -> None:
        """Hide a path inside a copied field. The copy may lack the first steps, which may be names of types."""
        if part == KEY:
            # A key has no names for its parts, so only a rule for any depth can find a field inside it.
            if inner[:1] != ("**",):
                self._hide(KEY, text, [])
            elif RELEASED_KEY not in self.released:
                self.key_fields[FieldMask(fields=(inner,), text=text)] = None
            return
        steps = tuple(part.split("."))
        is_exact = inner and len(steps) + len(inner) <= _DEPTH_MAX and len(self.value) < _RULES_MAX
        starts = range(1 if inner[:1] == ("**",) else len(inner))
        self._hide_paths(part, {steps + inner[start:] for start in starts} if is_exact else {steps}, text)

    def _hide_paths(self, part: str, paths: set[FieldPath], text: str) -> None:
        if self.released.isdisjoint([part, part.partition(".")[0]]):
            self.value[FieldMask(fields=tuple(sorted(paths)), text=text)] = None

    def _without_released(self, rule: FieldMask) -> FieldMask:
        """Return a source's rule as it applies to a copy, whose rows may have lost their envelopes."""
        if rule.whole:
            return replace(rule, shown=rule.shown | self.released)
        paths = {shorter for path in rule.fields for shorter in _unwrapped(path)}
        return replace(rule, fields=tuple(sorted(path for path in paths if path[0] not in self.released)))


def inherited_masks(
    derivations: Collection[Derivation],
    topics: Iterable[str],
    own_mask: Callable[[str], TopicMask],
    released: Callable[[str], frozenset[str]],
) -> dict[str, TopicMask]:
    """Return the complete masks of `topics`, and of all topics in the derivations.

    `own_mask` returns the rules that name a topic. `released` returns the fields of a topic that inherit nothing.
    """
    links: dict[str, dict[str, list[Derivation]]] = defaultdict(lambda: defaultdict(list))  # by source, then by topic
    for row in derivations:
        links[row.source][row.topic].append(row)
    masks = {}
    for topic in sorted({*topics, *links, *(derived for rows in links.values() for derived in rows)}):
        own = own_mask(topic)
        masks[topic] = _GrowingMask(
            released(topic),
            dict.fromkeys(own.key),
            dict.fromkeys(own.value),
            dict(own.headers),
            dict.fromkeys(rule for rule in own.value if rule.fields),  # a key often repeats fields of the value
        )
    changed = [topic for topic, mask in masks.items() if mask.size]
    while changed:
        source_mask = masks[source := changed.pop()].frozen()
        for topic, rows in sorted(links[source].items()):
            size = masks[topic].size
            for row in sorted(rows):
                masks[topic].inherit(row, source_mask)
            if masks[topic].size > size:
                changed.append(topic)
    return {topic: _merged(mask.frozen()) for topic, mask in masks.items()}


def _merged(mask: TopicMask) -> TopicMask:
    """Return a mask with one rule for all fields that have the same replacement, because each rule copies a record."""
    paths: dict[str, dict[FieldPath, None]] = defaultdict(dict)
    for rule in mask.value:
        paths[rule.text] |= dict.fromkeys(rule.fields)
    merged = [FieldMask(fields=tuple(fields), text=text) for text, fields in paths.items() if fields]
    return replace(mask, value=[*(rule for rule in mask.value if rule.whole), *merged])


def _replacements(mask: TopicMask, part: str) -> Iterator[str]:
    """Yield the replacement texts of the rules that hide any of a part."""
    if part == KEY:
        yield from (rule.text for rule in mask.key)
    elif part in (VALUE, OTHER_FIELDS):
        yield from (rule.text for rule in mask.value)
    elif part == HEADERS:
        yield from (text for name, text in dict(mask.headers).items() if name not in COPYING_HEADERS)
    elif part.startswith(HEADER):
        if (text := mask.header_text(part.removeprefix(HEADER))) is not None:
            yield text
    else:
        yield from (text for _, text in _masked_in_field(mask, part))


def _masked_in_field(mask: TopicMask, part: str) -> Iterator[tuple[FieldPath, str]]:
    """Yield each path that a mask hides inside a source's field, with its replacement."""
    name = field_of(part)
    for rule in mask.value:
        if rule.whole and rule.shown.isdisjoint([name, name.partition(".")[0]]):
            yield (), rule.text
        for path in rule.fields:
            yield from ((inner, rule.text) for inner in sorted(masked_inside(path, name, is_nested=name != part)))


def _wrappers(mask: TopicMask, name: str) -> Iterator[FieldPath]:
    """Yield the envelopes and wildcards with which rules name a field. Its former names are in the same places."""
    for path in (path for rule in mask.value for path in rule.fields):
        wrapper = tuple(takewhile(lambda step: step in (*ENVELOPES, *WILDCARDS), path))
        if path[len(wrapper) :][:1] == (name,):
            yield wrapper


def _unwrapped(path: FieldPath) -> Iterator[FieldPath]:
    """Yield a path, and what is left of it inside each envelope with which it starts."""
    yield path
    if path[0] in ENVELOPES:
        yield from _unwrapped(path[1:]) if path[1:] else [("*",)]
