"""Arrays that are looked up by their bytes decode to the same values as all others."""

from __future__ import annotations

import random
from typing import Any

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.protocol import codec, decoder_generator, interned_structs
from moldau.core.protocol.decoder_generator import Decoder, DecoderSource
from moldau.core.protocol.interned_structs import InternedStructs
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic


def outcome(decode: Decoder, data: bytes) -> Any:
    try:
        return decode(data, 0, len(data))
    except CorruptData:
        return None


@pytest.mark.parametrize("version", [4, 5, 9, 12, 18])
def test_valid_and_damaged_requests_decode_as_without_interning(version: int, monkeypatch: pytest.MonkeyPatch) -> None:
    interning = codec.decoder(FetchRequest, version)
    with monkeypatch.context() as patch:
        patch.setattr(decoder_generator, "ITEMS_MAX", 0)
        plain = DecoderSource(FetchRequest, version).make()
    rng = random.Random(version)
    for _ in range(30):
        parts = [FetchPartition(index, 2, rng.randrange(3), -1, 7, 99) for index in range(rng.choice([6, 8, 20, 130]))]
        if rng.random() < 0.3:
            parts[rng.randrange(len(parts))] = FetchPartition(high_watermark=5)  # a tagged field
        data = codec.encoder(FetchRequest, version)(FetchRequest(topics=[FetchTopic("t", partitions=parts)] * 2))
        at = rng.randrange(len(data))
        for variant in (data, data[:at], data[:at] + rng.randbytes(1) + data[at + 1 :]):
            assert outcome(interning, variant) == outcome(plain, variant)


def test_equal_items_are_shared_and_their_number_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interned_structs, "CACHED_MAX", 3)
    structs = InternedStructs(FetchPartition, (("partition", "b"),), False)
    items = structs.read(bytes([1, 1, 2, 3, 4, 5]), 0, 6)
    assert [item.partition for item in items] == [1, 1, 2, 3, 4, 5]
    assert items[0] is items[1]
    assert len(structs) <= 3
