"""The manifest's encoding, its lookups, and the names of segments."""

from __future__ import annotations

import json

import pytest
from google_crc32c import value as crc32c

from moldau.core.log.remote.manifest import Claim, Manifest, RemoteSegment, decode, encode, segment_name, writer_of
from moldau.core.log.remote.object_store import DamagedObject

SEGMENTS = (
    RemoteSegment(name="a", base_offset=5, end_offset=10, size=100, max_timestamp=7, uploaded_ms=8, index_crc32c=9),
    RemoteSegment(
        name="b",
        base_offset=10,
        end_offset=20,
        size=100,
        max_timestamp=7,
        uploaded_ms=8,
        index_crc32c=9,
        anchor=1,
        producers_of="id",
        key="key:AA==",
    ),
)
MANIFEST = Manifest(
    topic="t",
    partitions=2,
    configs={"retention.ms": "5"},
    generation=3,
    leader_epoch=4,
    revision=5,
    start_offset=6,
    epochs=((1, 6), (4, 12)),
    segments=SEGMENTS,
    kept=("kept",),
)


def stored(content: object, format: int = 1) -> bytes:
    text = json.dumps(content).encode()
    return b'{"format":%d,"crc32c":%d,"content":%s}' % (format, crc32c(text), text)


def test_no_changed_bit_and_no_truncation_yields_another_manifest() -> None:
    data = encode(MANIFEST).rstrip()
    assert decode(data, Manifest, "key") == MANIFEST
    for at in range(len(data)):
        flipped = (data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :] for bit in range(8))
        for damaged in (data[:at], *flipped):
            with pytest.raises(DamagedObject, match=r"^key "):
                decode(damaged, Manifest, "key")


def test_a_later_format_asks_for_an_upgrade() -> None:
    with pytest.raises(DamagedObject, match="format 2, but this release reads 1: upgrade"):
        decode(stored({}, format=2), Manifest, "key")


def test_unknown_fields_are_ignored_and_optional_ones_may_be_absent() -> None:
    content = {"topic": "t", "partitions": 1, "configs": {}, "added_later": 1}
    assert decode(stored(content), Manifest, "key") == Manifest("t", 1, {})


def test_another_kind_of_object_is_rejected() -> None:
    with pytest.raises(DamagedObject, match="cannot be read"):
        decode(encode(Claim("cluster", 1, "", encrypted=False)), Manifest, "key")


def test_offsets_at_a_boundary_belong_to_the_later_segment_and_epoch() -> None:
    assert [MANIFEST.position_of(offset) for offset in (0, 9, 10, 19, 20)] == [0, 0, 1, 1, 2]
    assert [MANIFEST.epoch_at(offset) for offset in (5, 6, 11, 12, 99)] == [-1, 1, 1, 4, 4]


def test_only_the_name_of_a_segment_has_a_writer() -> None:
    assert writer_of(segment_name(base_offset=42, generation=17, leader_epoch=3, unique=b"\xab")) == (17, 3)
    assert not any(map(writer_of, ("notes", "1-2-3", "1-2-3-", "1--3-ab", "a-2-3-ab", "1-2-3-ab-copy")))
