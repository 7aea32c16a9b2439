"""Implements Debezium's `BinaryDataConverter`, which passes on bytes such as serialized outbox payloads."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from typing import Any

from moldau.connect.converters import create_converter
from moldau.connect.converters.base import ConversionFailed, Converter
from moldau.connect.converters.plain import ByteArrayConverter
from moldau.connect.records import Schema
from moldau.connect.settings import BadSettings, Setting, parse_settings, under

_DELEGATE = Setting("delegate.converter.type", str, None, doc="The converter of all values that are not bytes.")
_PREFIX = f"{_DELEGATE.name}."


class BinaryDataConverter(ByteArrayConverter):
    """Passes bytes through, and gives other values, such as heartbeats, to another converter."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        """Create the optional delegate converter, which encodes the values that are not bytes."""
        own = {name: text for name, text in settings.items() if not name.startswith(_PREFIX)}
        name = parse_settings({_DELEGATE.name: _DELEGATE}, own, type(self).__name__)[_DELEGATE.name]
        if name is None and len(own) < len(settings):
            raise BadSettings({_DELEGATE.name: "missing, although settings of the delegate converter are given"})
        try:
            self._delegate = None if name is None else create_converter(name, under(settings, _PREFIX))
        except BadSettings as bad:
            raise BadSettings({(_PREFIX + key).rstrip("."): why for key, why in bad.problems.items()}) from None

    def open(self, client_settings: Mapping[str, str]) -> None:
        if self._delegate is not None:
            self._delegate.is_key = self.is_key
            self._delegate.open(client_settings)

    def close(self) -> None:
        if self._delegate is not None:
            self._delegate.close()

    def for_topic(self, topic: str) -> Converter:
        if self._delegate is None or (delegate := self._delegate.for_topic(topic)) is self._delegate:
            return self
        converter = copy(self)
        converter._delegate = delegate
        return converter

    def encode(self, value: Any, schema: Schema | None) -> bytes | None:
        if value is None or isinstance(value, bytes):
            return value
        if self._delegate is None:
            raise ConversionFailed(
                f"{type(self).__name__} writes bytes, not {type(value).__name__}; "
                f"for other records, such as heartbeats, set the converter's {_DELEGATE.name}"
            )
        return self._delegate.encode(value, schema)


class ByteBufferConverter(BinaryDataConverter):
    """The name of `BinaryDataConverter` before Debezium 2."""
