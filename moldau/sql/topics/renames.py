"""The names that a field has had in the versions of its schema, so that a masking rule can cover them all."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion


class Renames:
    """`synonyms` has all names for each name of a renamed field or record, wherever that is nested."""

    def __init__(self) -> None:
        self.synonyms: dict[str, frozenset[str]] = {}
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
