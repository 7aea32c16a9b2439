"""Gives captured records their types after the transforms, if these are the user's code or expressions.

Those are written for the values in the topic, such as a number for a time, and so they get these. Only the fields that
they leave as they were get a type. The schema of the result therefore lacks the other fields.
"""

from __future__ import annotations

from typing import Any

from msgspec import structs

from moldau.connect.converters import Converter
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.kafka.cast import Cast
from moldau.connect.transforms.kafka.predicates import HasHeaderKey, RecordIsTombstone, TopicNameMatches
from moldau.connect.transforms.logs.base import LogTransform
from moldau.connect.transforms.schemas import SchemaCache

_SHARED_INTEGERS = range(-5, 257)  # CPython has one object for each, so that identity does not show a renamed field


def reads_values(chain: Chain) -> bool:
    """Return whether a step computes with values in a way that the user has written."""
    return any(
        step.is_user_code
        or isinstance(step.transform, LogTransform)
        or not isinstance(step.predicate, HasHeaderKey | RecordIsTombstone | TopicNameMatches | None)
        for step in chain.steps
    )


def keep_cast_of_times(chain: Chain, converter: Converter) -> None:
    """Let Cast give the text of a time's number, as it does for plain JSON without the types header."""
    converted: set[str] = set()  # by earlier steps, which may have made real times of them
    for step in chain.steps if isinstance(converter, JsonConverter) and not converter.keeps_types else ():
        if isinstance(step.transform, Cast):
            step.transform.numeric_times = {*step.transform.changed_fields} - converted
        converted.update(step.transform.changed_fields)


class LateTypes:
    """For one run of a task."""

    def __init__(self) -> None:
        self._schemas = SchemaCache(self._partial_schema)

    def untyped(self, plain: SinkRecord, typed: SinkRecord) -> SinkRecord:
        """Return the record for the transforms. It has the types only where its converter gave a schema too."""
        if plain.key_schema is None:
            typed = structs.replace(typed, key=plain.key, key_schema=None)
        return typed if plain.value_schema else structs.replace(typed, value=plain.value, value_schema=None)

    def retyped(self, result: SinkRecord, plain: SinkRecord, typed: SinkRecord) -> SinkRecord:
        """Return what the transforms made of a record, with the types of what they did not change."""
        if result.key_schema is None and result.key == plain.key:
            result = structs.replace(result, key=typed.key, key_schema=typed.key_schema)
        elif result.key_schema is None and (key := self._fields(result.key, plain, typed)):
            result = structs.replace(result, key=key[0], key_schema=key[1])
        if result.value_schema is None and result.value == plain.value:
            result = structs.replace(result, value=typed.value, value_schema=typed.value_schema)
        elif result.value_schema is None and (value := self._fields(result.value, plain, typed)):
            result = structs.replace(result, value=value[0], value_schema=value[1])
        return result

    def _fields(self, data: Any, plain: SinkRecord, typed: SinkRecord) -> tuple[Any, Schema] | None:
        before, after, schema = plain.value, typed.value, typed.value_schema
        if type(data) is not dict or type(before) is not dict or schema is None or plain.value_schema is not None:
            return None
        if (schema.name or "").endswith(".Envelope") and "after" in before and "after" not in data:  # it was flattened
            side = "before" if before["after"] is None else "after"
            before, after, schema = before.get(side) or {}, after.get(side), schema.fields.get(side, schema)
        return self._struct(data, before, after, schema)

    def _struct(self, data: dict[str, Any], plain: dict[str, Any], typed: Any, schema: Schema) -> tuple[Any, Schema]:
        result, sources = data.copy(), []
        names = {id(value): name for name, value in plain.items() if _is_unique(value)}
        for name, value in data.items():
            is_same = name in plain and type(value) is type(plain[name]) and value == plain[name]
            source = name if is_same else names.get(id(value), name)
            if value is None or (field := schema.fields.get(source)) is None:
                continue  # a null does not show whether the transforms have changed the field's type
            if is_same or source != name:
                result[name] = typed[source]
                sources.append((name, _Same(field)))
            elif field.type == "struct" and type(value) is type(plain[name]) is dict and name in ("before", "after"):
                result[name], row = self._struct(value, plain[name], typed[name], field)
                sources.append((name, _Same(row)))
        return result, self._schemas.get(schema, *sources)

    @staticmethod
    def _partial_schema(schema: Schema, *fields: tuple[str, _Same]) -> Schema:
        return structs.replace(schema, fields={name: field.schema for name, field in fields})


class _Same:
    """A schema as a key, by its identity."""

    __slots__ = ("schema",)

    def __init__(self, schema: Schema) -> None:
        self.schema = schema

    def __hash__(self) -> int:
        return id(self.schema)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and other.schema is self.schema


def _is_unique(value: Any) -> bool:
    return len(value) > 1 if type(value) is str else type(value) is int and value not in _SHARED_INTEGERS
