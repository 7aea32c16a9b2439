"""Lists the parts of a record that one mask hides, and checks them against another mask. It does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from types import MappingProxyType
from typing import NamedTuple

from moldau.serialization.masks.rules import ANY_HEADER, FieldMask, FieldPath, TopicMask, apply_rules

_NO_SYNONYMS: Mapping[str, frozenset[str]] = MappingProxyType({})


class PartKind(StrEnum):
    COLUMN = "column"
    FORMER_NAME = "former name"
    VALUE = "whole value"
    KEY = "key"
    HEADER = "header"


class RecordPart(NamedTuple):
    """A part of a topic's records. `path` names a field or a header. It is empty for a whole key or value."""

    kind: PartKind
    path: FieldPath = ()

    def __str__(self) -> str:
        if self.path == (ANY_HEADER,):
            return "all headers"
        return self.kind if self.kind in (PartKind.KEY, PartKind.VALUE) else f"{self.kind} {'.'.join(self.path)}"

    def is_hidden_by(self, mask: TopicMask, synonyms: Mapping[str, frozenset[str]] = _NO_SYNONYMS) -> bool:
        """Return whether a mask hides all of this part. `synonyms` has all names of each renamed field."""
        if self.kind is PartKind.HEADER:
            return mask.header_text(self.path[0]) is not None
        return _hides(mask.key if self.kind is PartKind.KEY else mask.value, self.path, synonyms)


def hidden_parts(mask: TopicMask, key: Collection[str] = (), former_names: Collection[str] = ()) -> list[RecordPart]:
    """Return the parts that a mask hides. `key` has the fields of the record key, if they are known.

    The result leaves out `key_fields`, because nothing says that a key has such fields.
    """
    paths = sorted({path for rule in mask.value for path in rule.fields})
    parts = [RecordPart(PartKind.FORMER_NAME if path[0] in former_names else PartKind.COLUMN, path) for path in paths]
    if any(rule.whole for rule in mask.value):
        parts = [RecordPart(PartKind.VALUE)]
    if any(rule.whole for rule in mask.key):
        in_key = [path for path in paths if path[0] in key]
        parts += [RecordPart(PartKind.KEY, path) for path in in_key or [()]]
    headers = [ANY_HEADER] if ANY_HEADER in mask.headers else sorted(mask.headers)
    return [*parts, *(RecordPart(PartKind.HEADER, (name,)) for name in headers)]


def _hides(rules: Sequence[FieldMask], path: FieldPath, synonyms: Mapping[str, frozenset[str]]) -> bool:
    """Return whether the rules hide a field, by applying them to a record that has only this field."""
    if not path:
        return any(rule.whole for rule in rules)
    # A path does not say where the lists are, so try one at each level.
    return any(_hides_with_list(rules, path, depth, synonyms) for depth in range(len(path)))


def _hides_with_list(
    rules: Sequence[FieldMask], path: FieldPath, depth: int, synonyms: Mapping[str, frozenset[str]]
) -> bool:
    """Return whether the rules hide a field in a record that has a list after `depth` steps, or none if that is 0."""
    marker = "\0marker"
    record: object = marker
    for index, name in reversed(list(enumerate(path))):
        record = [record] if name == "*" and index else {name: record}
        record = [record] if index == depth > 0 else record
    return repr(marker) not in repr(apply_rules(rules, synonyms, record))
