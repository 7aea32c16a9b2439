"""For sources that write the JSON of many values faster than a converter, which takes them one by one."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.connect.converters.base import Converter
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import SameKeyRecords


class EncodedSameKeyRecords(SameKeyRecords):
    """The key and the values are already the bytes that `SourceConnector.converters` would write."""

    __slots__ = ()


def writes_plain_json(converters: tuple[Converter, Converter] | None) -> bool:
    """Whether values become JSON without schemas, and keys need no registry. Pass `SourceConnector.converters`."""
    if converters is None or converters[0].fixed_schemas:
        return False
    return type(converters[1]) is JsonConverter and not converters[1].schemas


def encoded_same_key(
    converters: tuple[Converter, Converter] | None, topic: str, key: str, values: Sequence[bytes]
) -> EncodedSameKeyRecords:
    """Records of JSON values, if `writes_plain_json`. Raises ConversionFailed for the key."""
    assert converters is not None
    return EncodedSameKeyRecords(topic, converters[0].for_topic(topic).encode(key, None), values)
