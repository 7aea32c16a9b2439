"""Says how the fields of a value's class appear in a topic, as far as tracing their origins needs to know."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from moldau.core.protocol.derivations import LIST_ITEM
from moldau.streams.columnar.row_formats import row_format
from moldau.streams.dsl.values.schema import FieldType, ValueType, value_type
from moldau.streams.dsl.values.value_classes import is_model

_MAP_ENTRY = ["key", "value"]
_WHOLE_MODEL_FLAGS = ("custom_init", "default_factory_takes_data", "is_field_serializer")


def is_open(value: ValueType) -> bool:
    """Return whether a value may have fields that its type does not list."""
    keeps_extras = (is_model(cls) and cls.model_config.get("extra") == "allow" for cls in _classes(value))
    return value.schema.is_open or any(keeps_extras)


def has_named_fields(value: ValueType) -> bool:
    """Return whether a value is stored as an object with named fields, and not as an array or a plain value."""
    configs = (getattr(cls, "__struct_config__", None) for cls in _classes(value))
    is_array = any(config is not None and config.array_like for config in configs)
    return not (value.is_plain or is_array or any(hasattr(cls, "_fields") for cls in _classes(value)))


def has_hooks(value: ValueType) -> bool:
    """Return whether a value's class runs a user's code that can move data from one field to another."""
    return any(map(_has_hooks, _classes(value)))


@lru_cache(256)
def _has_hooks(cls: Any) -> bool:
    if not is_model(cls):
        return hasattr(cls, "__post_init__")
    decorators = cls.__pydantic_decorators__
    hooks = decorators.model_validators, decorators.model_serializers, cls.model_computed_fields
    return any(hooks) or cls.__pydantic_post_init__ is not None or _sees_other_fields(cls.__pydantic_core_schema__)


def _sees_other_fields(schema: object) -> bool:
    """Return whether Pydantic's core schema has a function that gets more than the value of its own field."""
    if not isinstance(schema, dict):
        return isinstance(schema, list | tuple) and any(map(_sees_other_fields, schema))
    is_found = schema.get("type") == "with-info" or any(schema.get(flag) is True for flag in _WHOLE_MODEL_FLAGS)
    return is_found or any(map(_sees_other_fields, schema.values()))


def names_in_topic(value: ValueType, name: str) -> list[str]:
    """Return every name that a field may have in a topic's records: its own name, and its aliases."""
    names = [name]
    for cls in _classes(value):
        member = value if cls is value.type else value_type(cls)
        names += [field.encode_name for field in member.fields if field.name == name]
        if is_model(cls) and (info := cls.model_fields.get(name)):
            alias = info.validation_alias or name
            names += [str(getattr(choice, "path", [choice])[0]) for choice in getattr(alias, "choices", [alias])]
            names.append(info.serialization_alias or name)
    if (form := row_format(value.type)) is not None:
        names += [column for column, attribute in form.attributes.items() if attribute == name]
    return list(dict.fromkeys(names))


def has_plain_members(kind: FieldType) -> bool:
    """Return whether all fields inside a value of this type have their own names in a topic, and run no user's code."""
    if kind.family in ("list", "map") and kind.item is not None:
        return has_plain_members(kind.item)
    if kind.family != "struct":
        return kind.family != "other"
    value = value_type(kind.python)
    names = [name for name, _ in kind.fields]
    if names == _MAP_ENTRY or has_hooks(value) or not has_named_fields(value):
        return False
    has_own_names = all(name.isidentifier() and names_in_topic(value, name) == [name] for name in names)
    return has_own_names and all(has_plain_members(member) for _, member in kind.fields)


def is_map(kind: FieldType) -> bool:
    """Return whether a type is SQL's MAP. It is a list of entries, although a topic may have it as an object."""
    return kind.family == "list" and kind.item is not None and [name for name, _ in kind.item.fields] == _MAP_ENTRY


def leaf_paths(kind: FieldType) -> list[tuple[str, ...]]:
    """Return the paths of the innermost members of a type with plain members. A type without members has one: ()."""
    if kind.family == "struct" and kind.fields:
        return [(name, *path) for name, member in kind.fields for path in leaf_paths(member)]
    if kind.family == "list" and kind.item is not None and (paths := leaf_paths(kind.item)) != [()]:
        return [(LIST_ITEM, *path) for path in paths]
    return [()]


def _classes(value: ValueType) -> list[Any]:
    return list(value.union.classes.values()) if value.union else [value.type]
