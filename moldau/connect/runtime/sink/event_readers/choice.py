"""Chooses and caches the readers for the change events that follow a sample event."""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import suppress
from types import ModuleType
from typing import NamedTuple

from confluent_kafka import Message

from moldau.connect.converters import Converter
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.converters.typed_values import MISMATCH
from moldau.connect.converters.types_header import unpack_types
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.runtime.sink.event_readers import base, json_events
from moldau.connect.runtime.sink.event_readers.base import EventReader, KeyReader, Sample, require
from moldau.serialization.changes.headers import TYPES_HEADER

_CACHED_MAX = 2000


class Readers(NamedTuple):
    key: KeyReader
    event: EventReader


class ReaderChoice:
    """Provides the readers for the change events of one task."""

    def __init__(self, key_converter: Converter, value_converter: Converter) -> None:
        self._key_converter = key_converter
        self._value_converter = value_converter
        # Each entry keeps its schemas alive, so that Python cannot reuse their ids.
        self._cached: dict[Hashable, tuple[Readers | None, Schema | None, Schema | None]] = {}

    def like(self, event: SinkRecord, message: Message) -> Readers | None:
        """Return the readers for events like this one, or None if such events must become normal records."""
        value = event.value
        fields = tuple(map(tuple, (event.key, value, value["source"], value["after"] or ())))
        source = repr((base.source_names(value), value["source"].get("version")))
        types = dict(event.headers).get(TYPES_HEADER)
        form = (event.topic, id(event.key_schema), id(event.value_schema), types, fields, source)
        if form not in self._cached:
            if len(self._cached) >= _CACHED_MAX:
                self._cached.clear()
            readers = None
            with suppress(*MISMATCH):
                readers = self._new(event, message, types)
            self._cached[form] = (readers, event.key_schema, event.value_schema)
        return self._cached[form][0]

    def _new(self, event: SinkRecord, message: Message, types: bytes | None) -> Readers:
        key_type, value_type = (None, None) if types is None else unpack_types(types)
        key = Sample(self._key_converter, event.topic, message.key() or b"", event.key, event.key_schema)
        value = Sample(self._value_converter, event.topic, message.value() or b"", event.value, event.value_schema)
        return Readers(_format(key, key_type).key_reader(key), _format(value, value_type).event_reader(value))


def _format(sample: Sample, header_type: Schema | None) -> ModuleType:
    """Return the module with the readers for a sample. `header_type` is its schema in the header `moldau.types`."""
    if json_events.is_plain_json(sample.converter):
        require(sample.schema == header_type)
        return json_events
    require(header_type is None)
    if type(sample.converter) is JsonConverter:
        return json_events
    if getattr(sample.converter, "kind", None) == "AVRO":
        # A worker without Avro should not pay for importing the registry's client.
        from moldau.connect.runtime.sink.event_readers import avro_events

        return avro_events
    return base
