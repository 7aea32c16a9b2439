"""Restores the types of change data capture records after a sink's transforms have run.

This is needed for transforms that run user code or expressions. They expect the plain values from the topic, such as a
number for a time, so they receive the record without types. Afterwards, types are restored only for the fields that the
transforms left unchanged. The schema lists only these fields.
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

# These integers cannot be traced back to their field with `is`, because CPython shares one object for each of them.
_SHARED_INTEGERS = range(-5, 257)


def reads_values(chain: Chain) -> bool:
    """Return whether a chain of transforms depends on the plain values of records.

    That is the case if the chain has a user's transform, a log transform, or a condition on record data.
    """
    return any(
        step.is_user_code
        or isinstance(step.transform, LogTransform)
        or not isinstance(step.predicate, HasHeaderKey | RecordIsTombstone | TopicNameMatches | None)
        for step in chain.steps
    )


def keep_cast_of_times(chain: Chain, converter: Converter) -> None:
    """Make Cast transforms see dates and times as numbers, if the records are JSON without schemas.

    In such JSON, a time is a plain number. The sink may turn it into a date or time object, using the header
    `moldau.types`. That must not change the result of Cast.
    """
    converted: set[str] = set()  # fields that earlier transforms may have converted to dates or times
    for step in chain.steps if isinstance(converter, JsonConverter) and not converter.keeps_types else ():
        if isinstance(step.transform, Cast):
            step.transform.numeric_times = {*step.transform.changed_fields} - converted
        converted.update(step.transform.changed_fields)


class LateTypes:
    """Hides a record's types from the transforms, and restores them afterwards. Used for one run of a task."""

    def __init__(self) -> None:
        self._schemas = SchemaCache(self._partial_schema)

    def untyped(self, plain: SinkRecord, typed: SinkRecord) -> SinkRecord:
        """Return the record for the transforms, without the types that were restored from its headers.

        `plain` is the record as it was decoded, and `typed` is the same record with the types from its headers. A key
        or value that was decoded without a schema is taken from `plain`. Everything else is taken from `typed`.
        """
        if plain.key_schema is None:
            typed = structs.replace(typed, key=plain.key, key_schema=None)
        return typed if plain.value_schema else structs.replace(typed, value=plain.value, value_schema=None)

    def retyped(self, result: SinkRecord, plain: SinkRecord, typed: SinkRecord) -> SinkRecord:
        """Return the transformed record `result` with types restored wherever the transforms changed nothing.

        `plain` is the input record as it was decoded, and `typed` is the same record with its types.
        """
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
        """Restore the types of the unchanged fields in a transformed key or value. Return (data, schema), or None."""
        before = plain.value
        after = typed.value
        schema = typed.value_schema
        if type(data) is not dict or type(before) is not dict or schema is None or plain.value_schema is not None:
            return None
        # A transform has extracted the row from the change event's envelope.
        if (schema.name or "").endswith(".Envelope") and "after" in before and "after" not in data:
            side = "before" if before["after"] is None else "after"
            before = before.get(side) or {}
            after = after.get(side)
            schema = schema.fields.get(side, schema)
        return self._struct(data, before, after, schema)

    def _struct(self, data: dict[str, Any], plain: dict[str, Any], typed: Any, schema: Schema) -> tuple[Any, Schema]:
        """Give the unchanged or merely renamed fields of `data` their typed values.

        Return the result and its schema.
        """
        result = data.copy()
        sources = []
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
    """Wraps a schema so that it is hashed and compared by identity."""

    __slots__ = ("schema",)

    def __init__(self, schema: Schema) -> None:
        self.schema = schema

    def __hash__(self) -> int:
        return id(self.schema)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and other.schema is self.schema


def _is_unique(value: Any) -> bool:
    """Return whether `is` can recognize this value after its field was renamed.

    That works for strings and integers, except for the smallest ones, which CPython shares between all uses.
    """
    return len(value) > 1 if type(value) is str else type(value) is int and value not in _SHARED_INTEGERS
