"""Defines the readers of similar change events, and has the readers that work with every converter.

A reader is built from a sample event, decoded as a normal record. It accepts only data with the sample's schema,
fields and source table, and gives the values that a normal record would have. For other data, it raises one of the
errors in `MISMATCH`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from moldau.connect.change_runs import SOURCE_NAMES, Row
from moldau.connect.converters import Converter
from moldau.connect.converters.typed_values import Reader
from moldau.connect.records import Schema

KeyReader = Callable[[bytes], Row]
EventReader = Callable[[bytes], tuple[str, Row | None]]  # returns the event's operation and its new row

# The types whose values no converter changes, with their classes.
PLAIN_TYPES: dict[str, Any] = {"boolean": bool, "string": str, "int8": int, "int16": int, "int32": int, "int64": int}


class Sample(NamedTuple):
    """The key or the value of the change event from which a reader is built."""

    converter: Converter
    topic: str
    content: bytes
    decoded: Mapping[str, Any]
    schema: Schema | None


def require(condition: object) -> None:
    if not condition:
        raise ValueError("the message differs from the sample event")


def source_names(event: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of an event's `source` that identify its table."""
    return {name: event["source"][name] for name in SOURCE_NAMES if name in event["source"]}


def converting(values_of: Callable[[Any], Row], readers: Iterable[Reader | None]) -> Callable[[Any], Row]:
    """Return a function that calls `values_of`, and converts each resulting value that has a reader."""
    conversions = [(index, read) for index, read in enumerate(readers) if read is not None]

    def converted(decoded: Any) -> Row:
        values = list(values_of(decoded))
        for index, read in conversions:
            values[index] = read(values[index])
        return tuple(values)

    return converted if conversions else values_of


def key_reader(sample: Sample) -> KeyReader:
    """Return a reader that lets the converter decode each key."""
    fields = list(sample.decoded)
    return lambda content: _values(_decoded(sample, content), fields)


def event_reader(sample: Sample) -> EventReader:
    """Return a reader that lets the converter decode each whole event."""
    fields = list(sample.decoded["after"] or ())
    source = source_names(sample.decoded)

    def read(content: bytes) -> tuple[str, Row | None]:
        event = _decoded(sample, content)
        require(source_names(event) == source)
        return event["op"], None if event["after"] is None else _values(event["after"], fields)

    return read


def _decoded(sample: Sample, content: bytes) -> Any:
    decoded, schema = sample.converter.decode_from(sample.topic, content)
    require(schema == sample.schema)
    return decoded


def _values(struct: Any, fields: Sequence[str]) -> Row:
    require(type(struct) is dict and len(struct) == len(fields))
    return tuple(map(struct.__getitem__, fields))
