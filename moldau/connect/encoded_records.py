"""For sources that write the JSON of many values faster than a converter, which takes them one by one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import overload

import msgspec

from moldau.connect.converters.base import Converter
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import SameKeyRecords


class EncodedSameKeyRecords(SameKeyRecords):
    """The key and the values are already the bytes that `SourceConnector.converters` would write."""

    __slots__ = ("plain_key",)

    def __init__(self, topic: str, key: bytes | None, values: Sequence[bytes], plain_key: str) -> None:
        super().__init__(topic, key, values)
        self.plain_key = plain_key  # for transforms


class JsonValues(Sequence[msgspec.Raw]):
    """Values that are held as JSON, for the transforms that can work on it."""

    __slots__ = ("utf8",)

    def __init__(self, utf8: Sequence[bytes]) -> None:
        self.utf8 = utf8

    def __len__(self) -> int:
        return len(self.utf8)

    @overload
    def __getitem__(self, index: int) -> msgspec.Raw: ...

    @overload
    def __getitem__(self, index: slice) -> JsonValues: ...

    def __getitem__(self, index: int | slice) -> msgspec.Raw | JsonValues:
        return JsonValues(self.utf8[index]) if isinstance(index, slice) else msgspec.Raw(self.utf8[index])

    def __iter__(self) -> Iterator[msgspec.Raw]:
        return map(msgspec.Raw, self.utf8)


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
    return EncodedSameKeyRecords(topic, converters[0].for_topic(topic).encode(key, None), values, key)
