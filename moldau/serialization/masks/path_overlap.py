"""Compares the path of a masking rule with the path of a field that a program reads. Case is ignored.

When in doubt, the paths overlap. A rule may name steps that the program does not see: envelopes, list items, and the
type names of Avro unions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache

from moldau.serialization.masks.rules import FieldPath

# Kafka Connect and Debezium wrap rows in these fields. A masking rule may start with one of them, although a program
# sees only the unwrapped fields.
ENVELOPES = ("payload", "before", "after")
WILDCARDS = ("*", "**")


@lru_cache(10_000)
def masked_inside(rule: FieldPath, field: str, *, is_nested: bool) -> frozenset[FieldPath]:
    """Return the paths that a rule masks inside a field. The empty path means the whole field.

    `field` is a dotted path. `is_nested` says whether it may contain fields, as an object or as JSON text.
    """
    first, *members = field.lower().split(".")
    rests = {rest for start in _without_wrappers(rule) for rest in _after(first, start, is_nested or bool(members))}
    for member in members:
        rests = {rest for before in rests for rest in _after_member(member, before)}
    return frozenset(() if rest == ("**",) else rest for rest in rests)


def _without_wrappers(rule: FieldPath) -> Iterator[FieldPath]:
    """Yield a path, and what is left of it if its first steps stand for envelopes."""
    yield rule
    if rule and rule[0].lower() in (*ENVELOPES, *WILDCARDS):
        yield from _without_wrappers(rule[1:])


def _after(name: str, rule: FieldPath, follows_wildcards: bool) -> list[FieldPath]:
    """Match a name against the start of a path, and return the possible rests of the path."""
    if not rule or rule[0].lower() == name:
        return [rule[1:]]
    if rule[0] in WILDCARDS and follows_wildcards:
        return [rule, *_after(name, rule[1:], follows_wildcards)] if rule[0] == "**" else [rule[1:]]
    return []


def _after_member(name: str, rule: FieldPath) -> list[FieldPath]:
    """Like `_after`, for a step inside a field. A number stands for any item of a list, which a rule may omit."""
    if not rule:
        return [()]
    if name.isdigit():
        return [rule[1:] if rule[0] == "*" or rule[0].isdigit() else rule]
    return [rest for skipped in range(len(rule)) for rest in _after(name, rule[skipped:], follows_wildcards=True)]


def reaches(path: Sequence[str], fields: Collection[str], *, is_nested: bool) -> bool:
    """Return whether a masked path may cover one of the `fields`, or any field above or below one.

    `is_nested` says whether the fields may contain other fields.
    """
    if not path:
        return bool(fields)
    name = path[0].lower()
    is_wildcard = path[0] in WILDCARDS
    if (is_wildcard and is_nested) or any(name in field.lower().split(".") for field in fields):
        return True
    return (is_wildcard or name in ENVELOPES) and reaches(path[1:], fields, is_nested=is_nested)
