"""Defines the record headers and special keys of event topics, for the broker and the event store.

A record's key is the name of its stream. A stream without records has the version 0. The broker reads three headers:

    moldau.version   the stream's version after this record, in ASCII digits
    moldau.id        optional: the id of the append, which makes retries safe
    moldau.expect    optional, repeatable: VERSION:KEY, the version that a key must have before the batch

A record whose key starts with `moldau.receipt.PARTITION:` is a receipt. It stores the id of a command or transaction
without changing the version of any other stream. The key names a partition, so that the receipt can be written in the
same batch as the events that it belongs to.

A record with DELETED_VERSION marks its stream as deleted. It is accepted whatever the stream's current version is.
Every later append to the stream fails with a conflict.
"""

from __future__ import annotations

from moldau.core.protocol.partitioner import partition_of

VERSION_HEADER = b"moldau.version"
ID_HEADER = b"moldau.id"
EXPECT_HEADER = b"moldau.expect"
ID_BYTES_MAX = 36
DELETED_TYPE = "moldau.deleted"
DELETED_VERSION = 10**18 - 1  # the highest version that the header can hold

RECEIPT_PREFIX = "moldau.receipt."

_RECEIPT_PREFIX = RECEIPT_PREFIX.encode()
_PARTITION_DIGITS_MAX = 9


def receipt_name(partition: int, id: str, stream: str = "") -> str:
    """Return the key of a receipt. A receipt is a record with the id of a command or transaction.

    `stream` is the command's stream, and is empty for a transaction. The key includes the id's length, because ids and
    stream names may contain colons.
    """
    return f"{RECEIPT_PREFIX}{partition}:{len(id)}:{id}:{stream}"


def id_in_receipt(name: str) -> str:
    """Extract the command or transaction id from a key built by `receipt_name()`. Return "" for any other key."""
    length, _, rest = name.removeprefix(RECEIPT_PREFIX).partition(":")[2].partition(":")
    return rest[: int(length)] if name.startswith(RECEIPT_PREFIX) and length.isdecimal() else ""


def partition_of_stream(key: bytes, partitions: int) -> int:
    """Return the only partition that may hold the records of an event stream.

    The key is hashed, unless it starts with `moldau.receipt.PARTITION:` and thus contains its partition.
    """
    if key.startswith(_RECEIPT_PREFIX):
        digits = key[len(_RECEIPT_PREFIX) :].partition(b":")[0]
        if digits.isdigit() and len(digits) <= _PARTITION_DIGITS_MAX:
            return int(digits) % partitions
    return partition_of(key, partitions) if partitions > 1 else 0
