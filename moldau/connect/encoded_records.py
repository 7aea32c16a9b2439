"""Lets a source encode its values as JSON in bulk, which is faster than calling a converter for each."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from moldau.connect.converters.base import Converter
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import SameKeyRecords, Utf8Values


class EncodedSameKeyRecords(SameKeyRecords):
    """Records with a common key, already encoded as `SourceConnector.converters` would encode them."""

    __slots__ = ("plain_key",)

    def __init__(self, topic: str, key: bytes | None, values: Sequence[bytes], plain_key: str) -> None:
        super().__init__(topic, key, values)
        self.plain_key = plain_key  # the key before encoding, which transforms need


class JsonValues(Utf8Values[msgspec.Raw]):
    """A sequence of JSON-encoded values, for transforms that can work without decoding them."""

    __slots__ = ()

    _convert = msgspec.Raw


def writes_plain_json(converters: tuple[Converter, Converter] | None) -> bool:
    """Return whether a source's converters write values as schemaless JSON, and keys without a registry."""
    if converters is None or converters[0].fixed_schemas:
        return False
    return type(converters[1]) is JsonConverter and not converters[1].schemas


def encoded_same_key(
    converters: tuple[Converter, Converter] | None, topic: str, key: str, values: Sequence[bytes]
) -> EncodedSameKeyRecords:
    """Return records with a common key, for values that are already encoded as JSON.

    Call it only if `writes_plain_json` is true. Raise ConversionFailed if the key cannot be encoded.
    """
    assert converters is not None
    return EncodedSameKeyRecords(topic, converters[0].for_topic(topic).encode(key, None), values, key)
