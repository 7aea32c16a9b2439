"""Reads the version claims from the record headers of a conditional topic.

A record claims which version its key will have, and the broker rejects a wrong claim. The headers are:

    moldau.version   The key's version after this record, in ASCII digits. The first record has version 1.
    moldau.id        An optional id of the append or event, at most 36 bytes. It makes retries safe.
    moldau.expect    `VERSION:KEY`. The batch is accepted only if KEY has this version. May be repeated.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.log.segments.batch_scan import ATTRIBUTES, RECORD_COUNT
from moldau.core.protocol.batch import CODEC_MASK, HEADER, HEADER_SIZE
from moldau.core.protocol.compression import MAX_DECOMPRESSED, decompress
from moldau.core.protocol.event_records import EXPECT_HEADER, ID_BYTES_MAX, ID_HEADER, VERSION_HEADER
from moldau.core.protocol.primitives import read_zigzag

VERSION_DIGITS_MAX = 18

NO_KEY = "A record needs a key because the topic has moldau.append.condition=key-version"
NO_VERSION = (
    "A record needs the header moldau.version with the new version of its key, 1 for the first record "
    "(moldau.append.condition=key-version)"
)
BAD_VERSION = "The header moldau.version must be a positive integer in decimal digits, and appear only once"
BAD_ID = f"The header moldau.id must have 1 to {ID_BYTES_MAX} bytes, and appear only once"
BAD_EXPECT = "The header moldau.expect must be VERSION:KEY, with the version in decimal digits (0: no such key)"

ONE_BYTE = 127  # the largest value of a varint's last byte; a larger byte means that more bytes follow
ZERO = ord("0")

# Most events have exactly three headers: a type, a version and an id. The pattern captures the size and the value of
# both the version and the id.
_USUAL_START = b"\x06\x16moldau.type"
_USUAL_REST = re.compile(rb"\x1cmoldau\.version(.)([1-9][0-9]{0,17})\x12moldau\.id(.)(.{1,36})", re.DOTALL).fullmatch
_TYPE_SIZE_AT = len(_USUAL_START)

# The preconditions of a batch. Each is a key, and the version that the key must have before the append.
Checks = tuple[tuple[bytes, int], ...]


class VersionClaim(NamedTuple):
    """A record's claim to be version `version` of `key`. `id` is empty if it has none."""

    key: bytes
    version: int
    id: bytes
    checks: Checks = ()


class BatchWithClaims(bytes):
    """A batch whose claims are already parsed."""

    claims: list[VersionClaim]

    @classmethod
    def of(cls, batch: bytes, claims: list[VersionClaim]) -> BatchWithClaims:
        """Attach the parsed stream versions (claims) of a conditional append to its record batch."""
        claimed = cls(batch)
        claimed.claims = claims
        return claimed


def claims_of(batch: bytes, *, stored: bool = False) -> list[VersionClaim] | Refusal:
    """Return the key and the claimed version of each record in a batch. Return a Refusal if headers are invalid.

    `stored` means that the batch is already in the log. Its `moldau.expect` headers are then ignored, because earlier
    releases did not validate them.
    """
    if type(batch) is BatchWithClaims:
        return batch.claims
    header = HEADER.unpack_from(batch)
    codec = header[ATTRIBUTES] & CODEC_MASK
    data = batch[HEADER_SIZE:]
    return read_claims(decompress(codec, data, MAX_DECOMPRESSED) if codec else data, header[RECORD_COUNT], stored)


def read_claims(data: bytes, count: int, stored: bool = False) -> list[VersionClaim] | Refusal:
    """Return the version claims of `count` decompressed records, or a Refusal if headers are invalid.

    Raise CorruptData or IndexError at a malformed record. This runs for every append, so it is written for speed.
    """
    claims: list[VersionClaim] = []
    wrong: list[tuple[int, str]] = []
    position = 0
    for number in range(count):
        length, position = read_zigzag(data, position)
        stop = position + length
        if length < 0 or stop > len(data):
            raise CorruptData("a record is longer than its batch")
        position += 1  # skip the record's attributes, which are unused
        while data[position] > ONE_BYTE:  # skip the timestamp delta
            position += 1
        _, position = read_zigzag(data, position + 1)
        size, position = read_zigzag(data, position)
        key = data[position : position + size] if size >= 0 else None
        size, position = read_zigzag(data, position + size if size > 0 else position)
        if size > 0:
            position += size
        if key is not None and (claim := _usual_claim(key, data[position:stop])) is not None:
            claims.append(claim)
            position = stop
            continue
        parsed, position = _read_headers(data, position, stored)
        if position != stop:
            raise CorruptData("a record does not match its declared length")
        if key is None:
            wrong.append((number, NO_KEY))
        elif isinstance(parsed, str):
            wrong.append((number, parsed))
        else:
            claims.append(VersionClaim(key, *parsed))
    if position != len(data):
        raise CorruptData("a batch has bytes after its last record")
    if wrong:
        return Refusal(ErrorCode.INVALID_RECORD, wrong[0][1], tuple(wrong))
    return claims


def _usual_claim(key: bytes, headers: bytes) -> VersionClaim | None:
    """Quickly parse the usual headers: a short type, a version and an id. Return None for any other headers."""
    if headers[:_TYPE_SIZE_AT] != _USUAL_START or (size := headers[_TYPE_SIZE_AT]) & 0x81:
        return None
    match = _USUAL_REST(headers, _TYPE_SIZE_AT + 1 + (size >> 1))
    if match is None:
        return None
    digits_size, digits, id_size, id = match.groups()
    if digits_size[0] != 2 * len(digits) or id_size[0] != 2 * len(id):
        return None
    return tuple.__new__(VersionClaim, (key, int(digits), id, ()))  # faster than the named tuple's constructor


def _read_headers(data: bytes, position: int, stored: bool) -> tuple[tuple[int, bytes, Checks] | str, int]:
    """Parse the conditional-append headers of one record. Return the result and the position after the headers.

    The result is (version, id, checks), or an error message if a header is missing or invalid.
    """
    count, position = read_zigzag(data, position)
    if count < 0:
        raise CorruptData("a record declares an impossible number of headers")
    version = 0
    id = b""
    problem = ""
    checks: list[tuple[bytes, int]] = []
    # This loop is not split into functions, because it runs for each header of each record. Even calling `read_zigzag`
    # for the sizes of one byte makes it about 30% slower.
    for _ in range(count):
        size = data[position]
        if size > ONE_BYTE or size & 1:
            size, position = read_zigzag(data, position)
            if size < 0:
                raise CorruptData("a record header has no key")
        else:
            size >>= 1
            position += 1
        name = data[position : position + size]
        position += size
        size = data[position]
        if size > ONE_BYTE or size & 1:
            size, position = read_zigzag(data, position)
        else:
            size >>= 1
            position += 1
        if name == VERSION_HEADER:
            value = data[position : position + size] if size > 0 else b""
            if version or size > VERSION_DIGITS_MAX or not value.isdigit() or value[0] == ZERO:
                problem = BAD_VERSION
            else:
                version = int(value)
        elif name == ID_HEADER:
            if id or not 0 < size <= ID_BYTES_MAX:
                problem = problem or BAD_ID
            else:
                id = data[position : position + size]
        elif name == EXPECT_HEADER and not stored:
            digits, colon, key = data[position : position + max(size, 0)].partition(b":")
            if colon and digits.isdigit() and len(digits) <= VERSION_DIGITS_MAX:
                checks.append((key, int(digits)))
            else:
                problem = problem or BAD_EXPECT
        if size > 0:
            position += size
    if problem:
        return problem, position
    return (version, id, tuple(checks)) if version else NO_VERSION, position
