"""Checks values against JSON Schemas with the `jsonschema` package, in bounded time.

The package's checks for patterns and unique items are replaced, because crafted input can make them arbitrarily slow.
Unsupported patterns are not checked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import cache
from itertools import islice
from typing import Any, Final

from jsonschema import exceptions, validators

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.json_schema import constraints
from moldau.serialization.schemas.json_schema.documents import REF_KEYWORDS, SchemaDocument, SchemaNode
from moldau.serialization.schemas.json_schema.patterns import compiled

_Errors = Iterator[exceptions.ValidationError]
Keyword = Callable[[Any, Any, Any, Any], _Errors | None]

_MAX_ERRORS: Final = 50
_lookups: ContextVar[list[int]] = ContextVar("lookups")


def validation_error(document: SchemaDocument, value: Any, length: int) -> str | None:
    """Validate a value against the schema. Return a message with the error and its location, or None if valid.

    `length` is the size of the value's JSON. The larger it is, the more `$ref`s the validation may follow.
    """
    validator = _bounded(document.validator_class)(document.contents, registry=document.registry)
    token = _lookups.set([limits.MAX_LOOKUPS + 10 * length])
    try:
        error = exceptions.best_match(islice(validator.iter_errors(value), _MAX_ERRORS))
    except OverflowError:
        raise SchemaError("a number is too large to be checked against multipleOf") from None
    finally:
        _lookups.reset(token)
    if error is None:
        return None
    place = "".join(f"[{part}]" if isinstance(part, int) else f".{excerpt(part)}" for part in error.absolute_path)
    return f"{place.removeprefix('.') or 'the value'}: {excerpt(error.message, 300)}"


def allows(document: SchemaDocument, node: SchemaNode, value: Any) -> bool:
    """Return whether a subschema of the document allows a value.

    Use it only for small values, because the limit on followed references is fixed.
    """
    validator = _bounded(document.validator_class)(document.contents, registry=document.registry)
    token = _lookups.set([limits.MAX_LOOKUPS])
    try:
        return next(validator.descend(value, node.schema, resolver=node.resolver), None) is None
    except OverflowError:
        return False
    finally:
        _lookups.reset(token)


@cache
def _bounded(validator_class: Any) -> Any:
    """Return a variant of a jsonschema validator class whose checks take bounded time."""
    known = validator_class.VALIDATORS
    replaced: dict[str, Keyword] = {
        "pattern": _pattern,
        "patternProperties": _pattern_properties,
        "additionalProperties": _additional_properties,
        "uniqueItems": _unique_items,
    }
    replaced |= {key: _counted(known[key]) for key in REF_KEYWORDS if key in known}
    if "unevaluatedProperties" in known:
        replaced["unevaluatedProperties"] = _unevaluated(known["unevaluatedProperties"])
    return validators.extend(validator_class, replaced)


def _counted(keyword: Keyword) -> Keyword:
    """Wrap the check of a reference keyword, so that following too many references raises SchemaError."""

    def check(validator: Any, ref: Any, instance: Any, schema: Any) -> _Errors:
        left = _lookups.get()
        left[0] -= 1
        if left[0] < 0:
            raise SchemaError("validating this value follows the schema's references too often")
        yield from keyword(validator, ref, instance, schema) or ()

    return check


def _pattern(validator: Any, source: str, instance: Any, _schema: Any) -> _Errors:
    pattern = compiled(source) if validator.is_type(instance, "string") else None
    if pattern is not None and not pattern.search(instance):
        yield exceptions.ValidationError(f"{excerpt(instance)!r} does not match {excerpt(source)!r}")


def _pattern_properties(validator: Any, patterns: Any, instance: Any, _schema: Any) -> _Errors:
    if not validator.is_type(instance, "object"):
        return
    for source, inner in patterns.items():
        pattern = compiled(source)
        for name, value in instance.items():
            if pattern is not None and pattern.search(name):
                yield from validator.descend(value, inner, path=name, schema_path=source)


def _additional_properties(validator: Any, additional: Any, instance: Any, schema: Any) -> _Errors:
    if not validator.is_type(instance, "object"):
        return
    for name, value in instance.items():
        matches, unsure = constraints.matching(schema, name)
        if name in schema.get("properties", {}) or matches or unsure:
            continue
        if additional is False:
            yield exceptions.ValidationError(f"the schema has no property {excerpt(name)}, and allows no others")
        else:
            yield from validator.descend(value, additional, path=name)


def _unique_items(validator: Any, unique: Any, instance: Any, _schema: Any) -> _Errors:
    if not unique or not validator.is_type(instance, "array"):
        return
    if len(set(map(constraints.canonical, instance))) < len(instance):
        yield exceptions.ValidationError("it has equal items")


def _unevaluated(keyword: Keyword) -> Keyword:
    """Wrap the check of `unevaluatedProperties`, so that it skips schemas with `patternProperties`.

    The jsonschema package would match those patterns itself, without a time limit.
    """

    def check(validator: Any, inner: Any, instance: Any, schema: Any) -> _Errors:
        if "patternProperties" not in str(schema):
            yield from keyword(validator, inner, instance, schema) or ()

    return check
