"""Explains why a schema is incompatible. Each sentence names a change, its effect on consumers, and the fix.

`explain(new, old, level, version)` compares two parsed schemas. For a schema that a registry has rejected, call
`moldau.serialization.compatibility.explain_rejection`, which fetches the level and the old versions first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from moldau.serialization.schemas import ParsedSchema
from moldau.serialization.schemas.differences import SchemaDifference

SENTENCES_MAX: Final = 20


class _Wording(NamedTuple):
    """The templates that describe a schema change and its fix.

    They may use {field}, {written}, {read}, {old} and {new}.
    """

    change: str
    fix: str


_RETYPED: Final = "{field} changed from {old} to {new}"
_NEW_FIELD: Final = "put such values into a new field"
_RESTRICTED: Final = "keep the old constraint"


def _both(change: str, fix: str) -> tuple[_Wording, _Wording]:
    """Return the same wording for a backward and a forward incompatibility."""
    return _Wording(change, fix), _Wording(change, fix)


def _constraint(what: str) -> tuple[_Wording, _Wording]:
    """Return the wordings for a constraint that was added (backward) or removed (forward)."""
    return (
        _Wording(f"{{field}} must now {what}", _RESTRICTED),
        _Wording(f"{{field}} no longer has to {what}", _RESTRICTED),
    )


_RENUMBER: Final = _both(_RETYPED, "keep this field as it is, and give the new one a number of its own")
_JSON_RETYPED: Final = _both(_RETYPED, "keep the old type, and add a property for the new one")
_OTHER_PROPERTIES: Final = "additionalProperties or patternProperties"

# Each kind of difference has two wordings: one for the backward check and one for the forward check.
_WORDINGS: Final[dict[str, tuple[_Wording, _Wording]]] = {
    # Avro
    "READER_FIELD_MISSING_DEFAULT_VALUE": (
        _Wording("{field} was added without a default", "give it a default, or an alias if it was renamed"),
        _Wording("{field} was removed and had no default", "keep it, or first register a version with a default"),
    ),
    "TYPE_MISMATCH": _both(_RETYPED, "keep the old type, and add a field with a default for the new one"),
    "MISSING_UNION_BRANCH": (
        _Wording("{field} can no longer be {written}", "keep {written} in its union"),
        _Wording("{field} can now be {written}", _NEW_FIELD),
    ),
    "NAME_MISMATCH": (
        _Wording("the type of {field} was renamed from {old} to {new}", "add {old} to its aliases"),
        _Wording("the type of {field} was renamed from {old} to {new}", "keep the old name"),
    ),
    "AMBIGUOUS_ALIASES": _both("the aliases of {field} match several fields ({written})", "remove an alias or a field"),
    "MISSING_ENUM_SYMBOLS": (
        _Wording("{field} can no longer be {written}", "keep the symbols, or give the enum a default"),
        _Wording("{field} can now be {written}", "first register a version that gives the enum a default"),
    ),
    "FIXED_SIZE_MISMATCH": _both("{field} changed from {old} to {new} bytes", "keep the size, and add a new field"),
    # Protobuf
    "PACKAGE_CHANGED": _both("the package changed from {old} to {new}", "keep the old package"),
    "MESSAGE_REMOVED": (
        _Wording("message {written} was removed or renamed", "keep the message"),
        _Wording("message {written} was added", "define it in a schema of its own, and import that"),
    ),
    "REQUIRED_FIELD_ADDED": (
        _Wording("{field} is now required", "make it optional"),
        _Wording("{field} is no longer required", "keep it required"),
    ),
    "REQUIRED_FIELD_REMOVED": (
        _Wording("required {field} was removed", "first register a version in which it is optional"),
        _Wording("required {field} was added", "make it optional"),
    ),
    "FIELD_KIND_CHANGED": _RENUMBER,
    "FIELD_SCALAR_KIND_CHANGED": _RENUMBER,
    "FIELD_NAMED_TYPE_CHANGED": _RENUMBER,
    "FIELD_NUMERIC_LABEL_CHANGED": _RENUMBER,
    "MULTIPLE_FIELDS_MOVED_TO_ONEOF": (
        _Wording("fields {written} were moved into one oneof", "move at most one existing field into a oneof"),
        _Wording("fields {written} were moved out of their oneof", "keep them in the oneof"),
    ),
    "ONEOF_FIELD_REMOVED": (
        _Wording("{field} was removed from the oneof {written}", "keep the field"),
        _Wording("{field} was added to the oneof {written}", "add it outside of the oneof"),
    ),
    # JSON Schema
    "TYPE_CHANGED": _JSON_RETYPED,
    "TYPE_NARROWED": _JSON_RETYPED,
    "ENUM_ARRAY_ADDED": _constraint("be one of the listed values"),
    "ENUM_ARRAY_NARROWED": (
        _Wording("{field} can no longer be {written}", "keep these values"),
        _Wording("{field} can now be {written}", _NEW_FIELD),
    ),
    "MINIMUM_INCREASED": _constraint("respect the minimum {read}"),
    "MAXIMUM_DECREASED": _constraint("respect the maximum {read}"),
    "MULTIPLE_OF_CHANGED": _constraint("be a multiple of {read}"),
    "PATTERN_CHANGED": _constraint("match the pattern {read}"),
    "MIN_LENGTH_INCREASED": _constraint("have a length of at least {read}"),
    "MAX_LENGTH_DECREASED": _constraint("have a length of at most {read}"),
    "MIN_ITEMS_INCREASED": _constraint("have at least {read} items"),
    "MAX_ITEMS_DECREASED": _constraint("have at most {read} items"),
    "MIN_PROPERTIES_INCREASED": _constraint("have at least {read} properties"),
    "MAX_PROPERTIES_DECREASED": _constraint("have at most {read} properties"),
    "UNIQUE_ITEMS_ADDED": _constraint("have unique items"),
    "NOT_TYPE_NARROWED": _both('the "not" of {field} changed', _RESTRICTED),
    "SUM_TYPE_NARROWED": (
        _Wording("the {read} of {field} no longer accepts every {written}", "keep a branch for these values"),
        _Wording("{field} can now be a kind of {written} that its {read} did not accept", _NEW_FIELD),
    ),
    "SUM_TYPE_CHANGED": _both("a value of {field} can match several branches of oneOf", "use anyOf"),
    "REQUIRED_ATTRIBUTE_ADDED": (
        _Wording("{field} is now required", "make it optional, or give it a default"),
        _Wording("{field} is no longer required", "keep it required, or first register a version with a default"),
    ),
    "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL": (
        _Wording(
            "{field} was added to an object that allowed any property with any type",
            'use the level FORWARD, or start a new subject with "additionalProperties": false',
        ),
        _Wording(
            "{field} was removed from an object that allows any property with any type",
            'keep it, or set "additionalProperties": false',
        ),
    ),
    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL": (
        _Wording("{field} was removed from an object that allows no other properties", "keep it, or allow others"),
        _Wording("{field} was added to an object that allowed no other properties", "use the level BACKWARD"),
    ),
    "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL": (
        _Wording(f"{{field}} was added, and accepts less than {_OTHER_PROPERTIES} did", "accept those values too"),
        _Wording(f"{{field}} was removed, and {_OTHER_PROPERTIES} accepts more than it did", "keep the property"),
    ),
    "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL": (
        _Wording(f"{{field}} was removed, and {_OTHER_PROPERTIES} rejects its values", "keep the property"),
        _Wording(f"{{field}} was added with values that {_OTHER_PROPERTIES} rejected", "restrict it in the same way"),
    ),
    "ADDITIONAL_PROPERTIES_REMOVED": (
        _Wording("{field} no longer allows other properties", 'leave out "additionalProperties": false'),
        _Wording("{field} now allows other properties", 'keep "additionalProperties": false'),
    ),
    "ADDITIONAL_PROPERTIES_NARROWED": (
        _Wording("{field} allows fewer values in other properties", "keep its additionalProperties"),
        _Wording("{field} allows more values in other properties", "keep its additionalProperties"),
    ),
}
# The fallback wording, for JSON Schema keywords that must not change at all.
_KEYWORD_CHANGED: Final = _both('the "{read}" of {field} changed', _RESTRICTED)


def explain(new: ParsedSchema, old: ParsedSchema, level: str, version: int, *, lenient: bool = False) -> list[str]:
    """Explain why a new schema is incompatible with an old schema. Return [] if they are compatible.

    Each reason gets one sentence, but a long list is cut after `SENTENCES_MAX`. `level` is the compatibility level, and
    `version` is the version number of `old`. Raise SchemaError if the schemas are too large to compare.
    """
    if level == "NONE":
        return []
    if new.kind != old.kind:
        return [
            f"The schema type changed from {old.kind} to {new.kind}, so consumers could not read both the records of "
            f"version {version} and the new ones: keep {old.kind}, or use a new topic."
        ]
    lines: list[str] = []
    if level.startswith(("BACKWARD", "FULL")):
        harm = f"consumers with the new schema could not read records written with version {version}"
        lines += (_sentence(cause, harm, is_forward=False) for cause in _causes(new.differences(old, lenient=lenient)))
    if level.startswith(("FORWARD", "FULL")):
        harm = f"consumers with version {version} could not read records written with the new schema"
        lines += (_sentence(cause, harm, is_forward=True) for cause in _causes(old.differences(new, lenient=lenient)))
    lines = list(dict.fromkeys(lines))
    more = len(lines) - SENTENCES_MAX
    return lines if more <= 1 else [*lines[:SENTENCES_MAX], f"There are {more} more incompatible changes."]


def _causes(differences: Iterable[SchemaDifference]) -> Iterator[SchemaDifference]:
    """Yield the innermost causes of the differences, each only once."""
    waiting = list(differences)[::-1]
    seen = set()
    while waiting:
        difference = waiting.pop()
        if id(difference) not in seen:
            seen.add(id(difference))
            waiting += difference.causes[::-1]
            if not difference.causes:
                yield difference


def _sentence(difference: SchemaDifference, harm: str, *, is_forward: bool) -> str:
    """Return a sentence with a schema change, its consequence `harm`, and its fix."""
    # Avro reports both a renamed type and ambiguous aliases as NAME_MISMATCH. Only a renamed type sets `read`.
    kind = "AMBIGUOUS_ALIASES" if difference.kind == "NAME_MISMATCH" and not difference.read else difference.kind
    wording = _WORDINGS.get(kind, _KEYWORD_CHANGED)[is_forward]
    written = difference.written
    read = difference.read
    old, new = (read, written) if is_forward else (written, read)
    field = f'field "{difference.field}"' if difference.field else "the top-level value"
    change, fix = (part.format(field=field, written=written, read=read, old=old, new=new) for part in wording)
    return f"{change[0].upper()}{change[1:]}, so {harm}: {fix}."
