"""Kafka's default partitioner: murmur2 of the key, as in the Java clients and Kafka Streams.

librdkafka calls it `partitioner=murmur2_random` (null keys go to any partition).
"""

from __future__ import annotations

import struct

_SEED = 0x9747B28C
_M = 0x5BD1E995
_ALL = 0xFFFF_FFFF
_POSITIVE = 0x7FFF_FFFF


def murmur2(data: bytes) -> int:
    """Kafka's 32-bit murmur2, unsigned."""
    size = len(data)
    whole = size & ~3
    hashed = _SEED ^ size
    for (block,) in struct.iter_unpack("<I", data[:whole]):
        block = block * _M & _ALL
        hashed = hashed * _M & _ALL ^ (block ^ block >> 24) * _M & _ALL
    if size > whole:
        hashed = (hashed ^ int.from_bytes(data[whole:], "little")) * _M & _ALL
    hashed = (hashed ^ hashed >> 13) * _M & _ALL
    return hashed ^ hashed >> 15


def partition_of(key: bytes, partitions: int) -> int:
    return (murmur2(key) & _POSITIVE) % partitions if partitions > 1 else 0
