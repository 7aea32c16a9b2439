"""The fields of structs, dataclasses, pydantic models and named tuples, described alike. It never imports pydantic."""

from __future__ import annotations

import dataclasses
import functools
import typing
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, NamedTuple, TypeVar, get_args, get_origin

import msgspec

_ARRAYS = (list, tuple, set, frozenset)


class Field(NamedTuple):
    """`key` leads to the field in its object's JSON: a name, an index, or None if it is the whole value."""

    name: str
    key: str | int | None
    annotation: Any


def is_pydantic(kind: Any) -> bool:
    return isinstance(kind, type) and hasattr(kind, "__pydantic_validator__")


@functools.lru_cache(maxsize=4096)
def fields_of(kind: Any) -> tuple[Field, ...] | None:
    """None for a class that has no declared fields. Raises NameError if an annotation cannot be resolved."""
    if issubclass(kind, msgspec.Struct):
        config, declared = kind.__struct_config__, msgspec.structs.fields(kind)
        first = int(config.tag is not None)
        return tuple(
            Field(each.name, at if config.array_like else each.encode_name, each.type)
            for at, each in enumerate(declared, first)
        )
    if is_pydantic(kind):
        whole = getattr(kind, "__pydantic_root_model__", False)
        infos = kind.__pydantic_fields__.items()
        return tuple(Field(name, None if whole else name, info.rebuild_annotation()) for name, info in infos)
    positional = issubclass(kind, tuple) and hasattr(kind, "_fields")
    if positional:
        names = list(kind._fields)
    elif dataclasses.is_dataclass(kind):
        names = [each.name for each in dataclasses.fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [each.name for each in kind.__attrs_attrs__]
    else:
        return None
    hints = typing.get_type_hints(kind, include_extras=True)
    return tuple(Field(name, at if positional else name, hints.get(name, Any)) for at, name in enumerate(names))


def resolved(annotation: Any) -> Any:
    """Without `NewType`, `type` aliases and `Final`."""
    while True:
        if get_origin(annotation) is typing.Final:
            (annotation,) = get_args(annotation)
        elif isinstance(annotation, typing.NewType):
            annotation = annotation.__supertype__
        elif type(annotation).__name__ == "TypeAliasType":
            annotation = annotation.__value__
        else:
            return annotation


def annotation_parts(annotation: Any, seen: set[Any], *, deep: bool) -> Iterator[Any]:
    """An annotation and all that it is made of; if `deep`, also the annotations of its classes' fields."""
    yield annotation
    inner = [*get_args(annotation), *filter(None, [get_origin(annotation)])]
    if (target := resolved(annotation)) is not annotation or isinstance(annotation, type):
        if annotation in seen:
            return
        seen.add(annotation)
        if target is not annotation:
            inner = [target]
        elif issubclass(annotation, dict) and hasattr(annotation, "__total__"):  # a TypedDict
            inner = list(typing.get_type_hints(annotation, include_extras=True).values())
        elif deep:
            inner = [field.annotation for field in fields_of(annotation) or ()]
    for each in inner:
        yield from annotation_parts(each, seen, deep=deep)


def nests_objects(kind: type) -> bool:
    """Whether the declared fields of a class can hold objects that have fields of their own."""
    _, *parts = annotation_parts(kind, set(), deep=True)
    return any(isinstance(part, TypeVar) or (isinstance(part, type) and fields_of(part) is not None) for part in parts)


def lost_field(given: Any, read: Any) -> str | None:
    """A field, as `Class.name`, that `read` lacks because an object in `given` was decoded as its base class.

    Unlike `difference`, it accepts values that were converted to their declared types.
    """
    try:
        if given == read:
            return None
    except ArithmeticError:  # a signalling NaN cannot be compared
        pass
    if isinstance(given, read.__class__) and (kept := fields_of(read.__class__)) is not None:
        names = [field.name for field in kept]
        for field in fields_of(given.__class__) or ():
            if field.name not in names:
                return f"{type(given).__name__}.{field.name}"
        losses = (lost_field(getattr(given, name, None), getattr(read, name, None)) for name in names)
    elif isinstance(given, Mapping) and isinstance(read, Mapping) and len(given) == len(read):
        losses = (lost_field(value, other) for value, other in zip(given.values(), read.values(), strict=True))
    elif isinstance(given, _ARRAYS) and isinstance(read, list | tuple) and len(given) == len(read):
        losses = (lost_field(item, other) for item, other in zip(given, read, strict=True))
    elif isinstance(given, _ARRAYS) and isinstance(read, set | frozenset) and read:
        # A set has no order, so an item has lost a field only if that holds for each possible counterpart.
        suspects = (item for item in given if all(lost_field(item, other) for other in read))
        losses = (lost_field(item, next(iter(read))) for item in suspects)
    else:
        return None
    return next(filter(None, losses), None)


def difference(given: Any, read: Any, path: str = "$") -> str | None:
    """The path of the first value that differs, without keys of mappings. Also for classes without `__eq__`."""
    if given == read:
        return None
    if type(given) is not type(read):
        return path
    if isinstance(given, datetime):  # in an hour that a change of clocks repeats or skips, `==` is always false
        same = given.utcoffset() == read.utcoffset() and given.replace(tzinfo=None) == read.replace(tzinfo=None)
        return None if same else path
    fields = fields_of(given.__class__)
    if fields is not None:
        names = [*(field.name for field in fields), "__pydantic_extra__", "__pydantic_private__"]
        pairs = [(getattr(given, name, None), getattr(read, name, None), f"{path}.{name}") for name in names]
    elif isinstance(given, Mapping) and given.keys() == read.keys():
        pairs = [(value, read[key], f"{path}[...]") for key, value in given.items()]
    elif isinstance(given, list | tuple) and len(given) == len(read):
        pairs = [(value, read[at], f"{path}[{at}]") for at, value in enumerate(given)]
    else:
        return path
    return next(filter(None, (difference(*pair) for pair in pairs)), None)
