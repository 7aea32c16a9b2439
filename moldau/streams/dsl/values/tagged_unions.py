"""Supports unions whose classes differ in a tag: tagged Structs, or models with a `Literal` field."""

from __future__ import annotations

import types
from abc import ABCMeta
from collections.abc import Sequence
from functools import cache
from typing import Annotated, Any, Literal, NamedTuple, Union, get_args, get_origin

import msgspec

from moldau.core.base.decoding import described
from moldau.streams.dsl.values.field_types import field_type
from moldau.streams.dsl.values.value_classes import ValueField, fields_of_class, is_model


class TaggedUnion(NamedTuple):
    """A union of classes that are distinguished by the field named `tag`.

    `classes` maps each tag value to its class. `annotation` is the union as it was declared.
    """

    annotation: Any
    tag: str
    classes: dict[Any, Any]

    @property
    def fields(self) -> list[ValueField]:
        """The tag and the fields of all classes. A field that one of the classes lacks is optional."""
        by_name: dict[str, list[ValueField]] = {}
        for tag, cls in self.classes.items():
            implicit = [] if is_model(cls) else [ValueField(self.tag, self.tag, type(tag))]
            for field in (*implicit, *(fields_of_class(cls) or ())):
                by_name.setdefault(field.name, []).append(field)
        return [_merged(fields, len(self.classes)) for fields in by_name.values()]

    def field_value(self, value: Any, name: str) -> Any:
        """Return a field of a value, or None if its class lacks that field."""
        if name == self.tag and isinstance(value, msgspec.Struct):
            return value.__struct_config__.tag
        return getattr(value, name, None)


class ModelUnion(ABCMeta):
    """Metaclass of the placeholder classes that represent a union of pydantic models.

    A placeholder is needed because msgspec passes only single classes to its hooks.
    """

    union: TaggedUnion


class MixedType:
    """Marks a field whose type differs between the classes of a union."""


def tagged_union(annotation: Any) -> TaggedUnion | None:
    """Describe a union of tagged classes, or return None for any other type. Raise TypeError if Structs lack tags."""
    members = _members(annotation)
    if len(members) < 2:
        return None
    if all(isinstance(cls, type) and issubclass(cls, msgspec.Struct) for cls in members):
        described(annotation)
        classes = {cls.__struct_config__.tag: cls for cls in members}
        return TaggedUnion(annotation, members[0].__struct_config__.tag_field, classes)
    for name in members[0].model_fields if all(map(is_model, members)) else ():
        hints = [getattr(cls.model_fields.get(name), "annotation", None) for cls in members]
        pairs = [(tag, cls) for cls, hint in zip(members, hints, strict=True) for tag in get_args(hint)]
        if all(get_origin(hint) is Literal for hint in hints) and len(dict(pairs)) == len(pairs):
            return TaggedUnion(annotation, name, {getattr(tag, "value", tag): cls for tag, cls in pairs})
    return None


@cache
def decodable(annotation: Any) -> Any:
    """Return an equivalent type that msgspec can decode.

    A union of pydantic models is replaced by a `ModelUnion`, even inside a list or a dict.
    """
    if (origin := get_origin(annotation)) in (list, dict) and get_args(annotation):
        return origin[tuple(map(decodable, get_args(annotation)))]
    if not is_model(_members(annotation)[0]) or (union := tagged_union(annotation)) is None:
        return annotation
    stand_in = ModelUnion("ModelUnion", (), {"union": union, "__module__": __name__})
    for cls in union.classes.values():
        stand_in.register(cls)
    return stand_in


def require_one_type(field: ValueField) -> Any:
    """Return the type of a field that a step passes on. Raise TypeError if it is `MixedType`."""
    if MixedType in _members(field.type):
        raise TypeError(f"the field {field.name!r} has different types in the union's classes: map() to one class")
    return field.type


def _members(annotation: Any) -> list[Any]:
    """Return the member types of a union, flattened. For any other type, return a list with just that type."""
    annotation = getattr(annotation, "__value__", annotation)  # unwrap the alias of a `type` statement
    if get_origin(annotation) is Annotated:
        return _members(get_args(annotation)[0])
    is_union = get_origin(annotation) in (Union, types.UnionType)
    return [cls for member in get_args(annotation) for cls in _members(member)] if is_union else [annotation]


def _merged(fields: Sequence[ValueField], class_count: int) -> ValueField:
    """Merge the declarations of one field in the classes of a union.

    The field becomes optional if a class lacks it. If the classes declare different types, the field's type is
    `MixedType`.
    """
    first = fields[0]
    if all(field.type == first.type for field in fields):
        return first if len(fields) == class_count else first.optional()
    # Compare the types again, ignoring constraints and `| None`.
    kind, *others = {field_type(field.type).python for field in fields}
    return first._replace(type=MixedType if others or kind is Any else kind | None, default=None)
