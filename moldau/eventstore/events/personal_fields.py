"""Finds and validates `Personal` markers in structs, dataclasses and pydantic models.

Markers work in nested objects, optional fields, list items and mapping values. A marker's mask is the value that
replaces erased data. The mask is checked against the field's type when the store is created.

A marker is never ignored, even in a subclass or inside an `Any` field: either the value is encrypted, or the append
raises `InvalidEvent`.
"""

from __future__ import annotations

import functools
import types
import typing
from collections.abc import Collection, Container, Iterator, Mapping
from typing import Annotated, Any, NamedTuple, get_args, get_origin
from uuid import UUID

import msgspec

from moldau.eventstore.events.personal import Personal
from moldau.eventstore.events.typed_json import JsonMismatch, TypedJson, parse_exactly
from moldau.worker.class_fields import Field, annotation_parts, fields_of, is_pydantic, resolved

Path = tuple[str | int, ...]


class PersonalValue(NamedTuple):
    """A value of an event that is marked as `Personal`. `value` and `mask` are untyped JSON."""

    subject: str
    path: Path
    value: Any
    mask: Any


class _Marked(NamedTuple):
    marker: Personal
    mask: Any


class _Items(NamedTuple):
    """Locates the markers in a collection. A tuple has a rule per item, and other collections have a single rule."""

    rules: tuple[_Rule, ...]


_Rule = _Marked | _Items | None  # None means no marker here, although nested classes may have markers.


def check_markers(kind: type) -> bool:
    """Return whether an event type has personal fields. Raise TypeError for an invalid marker."""
    if not any(_markers(kind, set(), deep=True)):
        return False
    _check_subjects(kind, {}, frozenset())
    return True


def personal_values(
    event: Any, tree: Any, stream: str, path: Path = (), *, stored: bool = False
) -> list[PersonalValue]:
    """Return an event's personal values and their paths in its parsed JSON, `tree`.

    Raise JsonMismatch if a value cannot be located.

    Set `stored` for an event that is already in the log. Such an event may have been written before its class got a
    subject field (the field that says whose data it is). The stream's name is then used as the subject.
    """
    search = _Search(stream, stored)
    search.visit(None, event, tree, path, ())
    return search.found


def _markers(annotation: Any, seen: set[Any], *, deep: bool) -> Iterator[Personal]:
    """Yield the `Personal` markers in an annotation. With `deep`, also search the fields of its classes."""
    for part in annotation_parts(annotation, seen, deep=deep):
        if part is Personal:
            raise TypeError("Personal needs a mask: Annotated[str, Personal(mask='...')]")
        if isinstance(part, Personal):
            yield part


@functools.lru_cache(maxsize=4096)
def _rules(kind: Any) -> tuple[tuple[Field, _Rule], ...] | None:
    """Return a (field, rule) pair for each field of a class.

    The rule locates the personal values in the field. Return None for a type without fields.
    """
    fields = fields_of(kind)
    return None if fields is None else tuple((field, _rule(kind, field, field.annotation)) for field in fields)


def _rule(owner: type, field: Field, annotation: Any) -> _Rule:
    """Return a rule for finding the `Personal` markers in an annotation. Return None if there are no markers.

    Raise TypeError for a marker in an unsupported place.
    """
    if not any(_markers(annotation, set(), deep=False)):
        return None
    where = f"{owner.__name__}.{field.name}"
    annotation = resolved(annotation)
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        marker = next((extra for extra in arguments[1:] if isinstance(extra, Personal)), None)
        if marker is None:
            return _rule(owner, field, arguments[0])
        if any(inner.subject != marker.subject for inner in _markers(annotation, set(), deep=True)):
            raise TypeError(f"{where} is personal and contains a value of another subject: mark only its inner fields")
        return _Marked(marker, _checked_mask(owner, field, annotation, marker))
    if origin in (typing.Union, types.UnionType):
        members = [member for member in arguments if member not in (types.NoneType, msgspec.UnsetType)]
        if len(members) == 1:
            return _rule(owner, field, members[0])
    elif isinstance(origin, type) and issubclass(origin, Mapping):
        if len(arguments) == 2 and not any(_markers(arguments[0], set(), deep=True)):
            return _Items((_rule(owner, field, arguments[1]),))
    elif isinstance(origin, type) and issubclass(origin, Collection) and fields_of(origin) is None:
        return _Items(tuple(_rule(owner, field, item) for item in arguments if item is not ...))
    raise TypeError(
        f"{where}: Personal cannot mark a key of a mapping, a member of a union or of a TypedDict, or a type argument. "
        "Mark the whole field instead"
    )


def _checked_mask(owner: type, field: Field, annotation: Any, marker: Personal) -> Any:
    """Return a marker's mask (the replacement for erased data) as parsed JSON.

    Raise TypeError if the mask does not fit the field.
    """
    pydantic = is_pydantic(owner)
    try:
        data = TypedJson[Any](Any, discreet=False, pydantic=pydantic).encode_unchecked(marker.mask)
        TypedJson[Any](annotation, discreet=False, pydantic=pydantic).decode(data)
        if pydantic and annotation == field.annotation:
            _run_field_validators(owner, field.name, data)
    except JsonMismatch as error:
        raise TypeError(
            f"{owner.__name__}.{field.name}: the mask {marker.mask!r} does not fit the field's type: {error}"
        ) from None
    return parse_exactly(data)


def _run_field_validators(owner: Any, name: str, mask: bytes) -> None:
    """Raise JsonMismatch if a pydantic model's validators reject `mask` for the field `name`."""
    try:
        owner.__pydantic_validator__.validate_json(msgspec.json.encode({name: msgspec.Raw(mask)}), by_name=True)
    except Exception as error:  # noqa: BLE001 - errors about other fields are ignored here
        for problem in error.errors() if hasattr(error, "errors") else ():
            if problem["loc"][:1] == (name,):
                raise JsonMismatch(problem["msg"]) from None


def _check_subjects(kind: type, outer: Mapping[str, _Rule], enclosing: frozenset[type]) -> None:
    """Check the `subject` of each `Personal` marker.

    `subject` names the field that identifies the person whom the data is about.

    That field must be unencrypted, and must be in this class or an enclosing class. Otherwise, raise TypeError.
    """
    rules = _rules(kind) or ()
    visible = {**outer, **{field.name: rule for field, rule in rules}}
    for field, _ in rules:
        for part in annotation_parts(field.annotation, set(), deep=False):
            if isinstance(part, Personal) and part.subject is not None:
                where = f"{kind.__name__}.{field.name}: the subject {part.subject!r}"
                if part.subject not in visible:
                    raise TypeError(f"{where} is not a field of this class or of an enclosing class")
                if visible[part.subject] is not None:
                    raise TypeError(f"{where} is personal itself. Subjects are stored unencrypted: use an id")
            elif isinstance(part, type) and part not in enclosing and any(_markers(part, set(), deep=True)):
                _check_subjects(part, visible, enclosing | {kind})


class _Search:
    """Collects personal values by walking an event and its JSON together.

    The JSON alone would not show which member of a union a value is.
    """

    def __init__(self, stream: str, stored: bool) -> None:
        self._stored = stored
        self._stream = stream
        self.found: list[PersonalValue] = []

    def visit(self, rule: _Rule, value: Any, tree: Any, path: Path, owners: tuple[Any, ...]) -> None:
        """Collect the personal values in `value`. `owners` are the enclosing objects, innermost first."""
        if value is None or value is msgspec.UNSET:
            return
        if isinstance(rule, _Marked):
            self.found.append(PersonalValue(self._subject(rule.marker, owners), path, tree, rule.mask))
        elif isinstance(value, str | int | float | bytes):
            return
        elif (rules := _rules(value.__class__)) is not None:
            self._visit_fields(rules, value, tree, path, (value, *owners))
        elif isinstance(value, Collection):
            items = list(value.values() if isinstance(value, Mapping) else value)
            matches = isinstance(tree, dict if isinstance(value, Mapping) else list) and len(tree) == len(items)
            keys = tree if matches and isinstance(tree, dict) else range(len(items))
            for at, (key, item) in enumerate(zip(keys, items, strict=True)):
                inner = None if rule is None else rule.rules[at % len(rule.rules)]
                if matches:
                    self.visit(inner, item, tree[key], (*path, key), owners)
                else:
                    self._require_none(inner, item, owners)

    def _visit_fields(
        self, rules: tuple[tuple[Field, _Rule], ...], value: Any, tree: Any, path: Path, owners: tuple[Any, ...]
    ) -> None:
        """Collect the personal values in each field of an object, including pydantic's extra fields."""
        for (name, key, _), rule in rules:
            inner = getattr(value, name, None)
            if key is None:
                self.visit(rule, inner, tree, path, owners)
            elif key in _keys_of(tree):
                self.visit(rule, inner, tree[key], (*path, key), owners)
            # The field is missing from the JSON, so it must hold no personal data. A struct needs no such check,
            # because it omits only fields that have their default value.
            elif not isinstance(value, msgspec.Struct):
                self._require_none(rule, inner, owners)
        for name, extra in (getattr(value, "__pydantic_extra__", None) or {}).items():
            if isinstance(tree, dict) and name in tree:
                self.visit(None, extra, tree[name], (*path, name), owners)
            else:
                self._require_none(None, extra, owners)

    def _require_none(self, rule: _Rule, value: Any, owners: tuple[Any, ...]) -> None:
        """Raise JsonMismatch if `value` holds personal data.

        This is for values that a custom serializer has moved or omitted. Such values cannot be found in the JSON, so
        they cannot be encrypted.
        """
        before = len(self.found)
        self.visit(rule, value, None, (), owners)
        if len(self.found) > before:
            raise JsonMismatch(f"a serializer of {type(owners[0]).__name__} moves or omits a personal field")

    def _subject(self, marker: Personal, owners: tuple[Any, ...]) -> str:
        """Return whose data a marked value is: the content of its subject field, or else the stream's name."""
        if marker.subject is None:
            return self._stream
        name = marker.subject
        holders = (owner for owner in owners if any(field.name == name for field in fields_of(owner.__class__) or ()))
        subject = getattr(next(holders, None), name, None)
        if subject == "" or not (isinstance(subject, str | UUID) or type(subject) is int):
            if self._stored:
                return self._stream
            raise JsonMismatch(f"the subject field {name!r} must hold a non-empty str, a UUID or an int")
        return subject[:] if isinstance(subject, str) else str(subject)  # Slicing turns a str enum into a str.


def _keys_of(tree: Any) -> Container[Any]:
    """Return the keys of a JSON object, or the indexes of a JSON array. Other values have none."""
    if isinstance(tree, dict):
        return tree
    return range(len(tree)) if isinstance(tree, list) else ()
