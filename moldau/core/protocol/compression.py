"""The compression codecs of record batches: none, gzip, snappy (xerial framing), lz4 frames and zstd.

Decompression never produces more than the caller's limit, whatever the input claims.
"""

from __future__ import annotations

import gzip
import struct
import zlib
from collections.abc import Callable
from typing import NamedTuple

import cramjam

from moldau.core.base.errors import CorruptData, InvariantBroken
from moldau.core.protocol.primitives import Buffer

# The default limit on the decompressed size of a batch.
MAX_DECOMPRESSED = 64 << 20

LZ4_FAST = 0  # the default level of Kafka's clients and brokers; cramjam's default is slower
_FIRST_GUESS = 64 << 10
_GROWTH = 4
_OUTPUT_FULL = "failed to write whole buffer"


class CompressionCodec(NamedTuple):
    """A compression codec: its number in a batch's attributes, its name in configs, and its two functions."""

    number: int
    name: str
    compress: Callable[[bytes], bytes]
    decompress: Callable[[bytes, int], bytes]


def decompress(number: int, data: Buffer, max_bytes: int = MAX_DECOMPRESSED) -> bytes:
    """Decompress data. `number` is the id of the codec.

    Raise CorruptData if the data is malformed, and DecompressedSizeExceeded if it expands beyond `max_bytes`.
    """
    codec = BY_NUMBER.get(number)
    if codec is None:
        raise CorruptData(f"unknown compression codec {number}")
    return codec.decompress(data if isinstance(data, bytes) else bytes(data), max_bytes)


def compress(name: str, data: bytes) -> bytes:
    """Compress with the named codec ("none", "gzip", "snappy", "lz4", "zstd")."""
    return by_name(name).compress(data)


def compress_at(name: str, level: int | None, data: bytes) -> bytes:
    """Compress with the named codec at `level`, or at its default level for None. Snappy has no levels."""
    if level is not None and name in _WITH_LEVELS:
        return _WITH_LEVELS[name](data, level)
    return compress(name, data)


def by_name(name: str) -> CompressionCodec:
    """Return the codec with this name.

    An unknown name raises InvariantBroken, because configs are validated earlier.
    """
    codec = _BY_NAME.get(name)
    if codec is None:
        raise InvariantBroken(f"unknown compression codec {name}")
    return codec


class DecompressedSizeExceeded(CorruptData):
    """The decompressed data exceeds the caller's limit."""


def _too_large(max_bytes: int) -> DecompressedSizeExceeded:
    return DecompressedSizeExceeded(f"compressed data expands to more than {max_bytes} bytes")


# --- none


def _same(data: bytes) -> bytes:
    """Implement compression for the codec "none"."""
    return data


def _same_within(data: bytes, max_bytes: int) -> bytes:
    """Implement decompression for the codec "none", which only checks the size limit."""
    if len(data) > max_bytes:
        raise _too_large(max_bytes)
    return data


# --- gzip: zlib can limit the size of its output


def _gzip(data: bytes, level: int = 6) -> bytes:
    return gzip.compress(data, compresslevel=level, mtime=0)


def _gunzip(data: bytes, max_bytes: int) -> bytes:
    """Decompress one or more concatenated gzip streams to at most `max_bytes`."""
    parts: list[bytes] = []
    room = max_bytes
    while data:
        stream = zlib.decompressobj(wbits=31)
        try:
            part = stream.decompress(data, room + 1)
        except zlib.error as error:
            raise CorruptData(f"broken gzip data: {error}") from None
        if len(part) > room:
            raise _too_large(max_bytes)
        if not stream.eof:
            raise CorruptData("gzip data ends early")
        parts.append(part)
        room -= len(part)
        data = stream.unused_data
    if not parts:
        raise CorruptData("gzip data is empty")
    return b"".join(parts)


# --- snappy: a header, then blocks of an int32 length and raw snappy; some clients send one raw block without framing

_XERIAL_MAGIC = b"\x82SNAPPY\x00"
_XERIAL_HEADER = _XERIAL_MAGIC + struct.pack(">ii", 1, 1)  # the format version, and the oldest compatible version
_XERIAL_BLOCK = 32 << 10


def _snappy(data: bytes) -> bytes:
    parts = [_XERIAL_HEADER]
    for start in range(0, len(data), _XERIAL_BLOCK):
        block = bytes(cramjam.snappy.compress_raw(data[start : start + _XERIAL_BLOCK]))
        parts += (struct.pack(">i", len(block)), block)
    return b"".join(parts)


def _unsnappy(data: bytes, max_bytes: int) -> bytes:
    """Decompress snappy data, with or without xerial framing, to at most `max_bytes`."""
    if not data.startswith(_XERIAL_MAGIC):
        return _unsnappy_block(data, max_bytes, max_bytes)
    parts: list[bytes] = []
    room = max_bytes
    position = len(_XERIAL_HEADER)
    while position < len(data):
        if data.startswith(_XERIAL_MAGIC, position):  # skip the header of a concatenated stream
            position += len(_XERIAL_HEADER)
            continue
        length = int.from_bytes(data[position : position + 4], "big")
        position += 4
        if length > len(data) - position:
            raise CorruptData("a snappy block is longer than its data")
        part = _unsnappy_block(data[position : position + length], room, max_bytes)
        parts.append(part)
        room -= len(part)
        position += length
    return b"".join(parts)


def _unsnappy_block(block: bytes, room: int, max_bytes: int) -> bytes:
    try:
        if cramjam.snappy.decompress_raw_len(block) > room:
            raise _too_large(max_bytes)
        return bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError as error:
        raise CorruptData(f"broken snappy data: {error}") from None


# --- lz4 and zstd: frames, decompressed into a buffer that grows up to the limit


def _lz4(data: bytes, level: int = LZ4_FAST) -> bytes:
    # Kafka's reader needs independent blocks and ignores the content checksum.
    packer = cramjam.lz4.Compressor(level=level, content_checksum=False, block_linked=False)
    packer.compress(data)
    return bytes(packer.finish())


def _unlz4(data: bytes, max_bytes: int) -> bytes:
    return _unpack(cramjam.lz4.decompress_into, "lz4", data, max_bytes)


def _zstd(data: bytes, level: int = 3) -> bytes:
    return bytes(cramjam.zstd.compress(data, level))


def _unzstd(data: bytes, max_bytes: int) -> bytes:
    return _unpack(cramjam.zstd.decompress_into, "zstd", data, max_bytes)


def _unpack(into: Callable[[bytes, bytearray], int], name: str, data: bytes, max_bytes: int) -> bytes:
    """Decompress with the function `into`, retrying with larger output buffers of up to `max_bytes`."""
    if not data:
        raise CorruptData(f"{name} data is empty")
    size = min(max(_FIRST_GUESS, _GROWTH * len(data)), max_bytes)
    while True:
        output = bytearray(size)
        try:
            used = into(data, output)
        except cramjam.DecompressionError as error:
            if _OUTPUT_FULL not in str(error):
                raise CorruptData(f"broken {name} data: {error}") from None
            if size >= max_bytes:
                raise _too_large(max_bytes) from None
            size = min(size * _GROWTH, max_bytes)
            continue
        return bytes(memoryview(output)[:used])


CODECS = (
    CompressionCodec(0, "none", _same, _same_within),
    CompressionCodec(1, "gzip", _gzip, _gunzip),
    CompressionCodec(2, "snappy", _snappy, _unsnappy),
    CompressionCodec(3, "lz4", _lz4, _unlz4),
    CompressionCodec(4, "zstd", _zstd, _unzstd),
)
BY_NUMBER = {codec.number: codec for codec in CODECS}
_BY_NAME = {codec.name: codec for codec in CODECS}
_WITH_LEVELS = {"gzip": _gzip, "lz4": _lz4, "zstd": _zstd}
