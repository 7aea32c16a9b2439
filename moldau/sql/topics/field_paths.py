"""The paths by which a masking rule may mean a field: with its names in other versions, or without type names."""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Any

from moldau.serialization.schemas.avro.codec import is_unambiguous
from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion


class FieldPaths:
    """`synonyms` has all names for each name of a renamed field or record, wherever that is nested.

    `branches` has the type names with which the JSON form of an Avro union wraps a value that may have fields.
    """

    def __init__(self) -> None:
        self.synonyms: dict[str, frozenset[str]] = {}
        self.branches: set[str] = set()
        self._by_number: dict[tuple[str, int], str] = {}

    def add(self, schema: Any) -> None:
        """`schema` is a ParsedSchema."""
        if schema.kind == "AVRO":
            self._add_avro(schema.type, set())
        elif schema.kind == "PROTOBUF" and schema.name:
            file = schema.linked.pool.FindMessageTypeByName(schema.name).file
            self._add_messages(file.message_types_by_name.values(), set())

    def _add_avro(self, kind: AvroType, seen: set[AvroType]) -> None:
        match kind:
            case AvroArray(items=inner) | AvroMap(values=inner):
                self._add_avro(inner, seen)
            case AvroUnion():
                for branch in kind.branches:
                    if isinstance(branch, AvroRecord | AvroArray | AvroMap) and not is_unambiguous(kind):
                        self.branches.add(branch.label)
                    self._add_avro(branch, seen)
            case AvroRecord() if kind not in seen:
                seen.add(kind)
                self._join({name.short for name in (kind.name, *kind.aliases)})
                for field in kind.fields:
                    self._join({field.name, *field.aliases})
                    self._add_avro(field.type, seen)

    def _add_messages(self, messages: Iterable[Any], seen: set[str]) -> None:
        for message in messages:
            if message is not None and message.full_name not in seen:
                seen.add(message.full_name)
                for field in message.fields:
                    self._join({field.name, self._by_number.setdefault((message.full_name, field.number), field.name)})
                self._add_messages([*message.nested_types, *(field.message_type for field in message.fields)], seen)

    def _join(self, names: set[str]) -> None:
        if len(names) > 1:
            joined = frozenset(names.union(*(self.synonyms.get(name, ()) for name in names)))
            self.synonyms.update(dict.fromkeys(joined, joined))


def unwrapped(value: Any, type_names: Container[str]) -> Any:
    """Return a copy in which each {TYPE_NAME: INNER} is only INNER."""
    if name := _wrapper(value, type_names):
        return unwrapped(value[name], type_names)
    if type(value) is dict:
        return {field: unwrapped(inner, type_names) for field, inner in value.items()}
    return [unwrapped(item, type_names) for item in value] if type(value) is list else value


def rewrapped(masked: Any, original: Any, type_names: Container[str]) -> Any:
    """Undo `unwrapped(original)`, except in the parts that a mask has replaced."""
    if type(masked) in (dict, list) and (name := _wrapper(original, type_names)):
        return {name: rewrapped(masked, original[name], type_names)}
    if type(masked) is type(original) is dict:
        return {field: rewrapped(inner, original.get(field), type_names) for field, inner in masked.items()}
    if type(masked) is type(original) is list:
        return [rewrapped(item, before, type_names) for item, before in zip(masked, original, strict=True)]
    return masked


def _wrapper(value: Any, type_names: Container[str]) -> str:
    if type(value) is not dict or len(value) != 1:
        return ""
    [(name, inner)] = value.items()
    return str(name) if name in type_names and type(inner) in (dict, list) else ""
