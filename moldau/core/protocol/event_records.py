"""In an event topic, each record's key is the name of its stream, and its value is JSON.

| Header | Value |
|---|---|
| `moldau.version` | The stream's version after this record, in ASCII digits; 1 for its first record |
| `moldau.id` | Optional: the id of the append, of up to 36 bytes, which makes retries safe |
| `moldau.expect` | Optional, any number: `VERSION:KEY`, a version that a key must have before the batch |
| `moldau.type` | The event's type; the broker does not read it |
| `moldau.metadata` | Optional: a JSON object; the broker does not read it |

A key without records has the version 0.

A key that starts with `moldau.receipt.PARTITION:` is a receipt, which consumers should skip. A receipt remembers an id
without changing the version of any other stream. Its name contains its partition, so that it can be written in one
batch with the streams that it is about. Receipts are kept as long as the events.

A record with the version 999999999999999999 is a deletion marker. It may follow any version, unless a `moldau.expect`
for its own key restricts that. Every later append is a conflict, and a load gets that version without events. Write
markers with `Store.delete`, which also hides the events from the store's other readers.
"""

from __future__ import annotations

from moldau.core.protocol.partitioner import partition_of

VERSION_HEADER = b"moldau.version"
ID_HEADER = b"moldau.id"
EXPECT_HEADER = b"moldau.expect"
ID_BYTES_MAX = 36
DELETED_TYPE = "moldau.deleted"
DELETED_VERSION = 10**18 - 1  # the greatest that the header can hold

RECEIPT_PREFIX = "moldau.receipt."

_RECEIPT_PREFIX = RECEIPT_PREFIX.encode()
_PARTITION_DIGITS_MAX = 9


def receipt_name(partition: int, id: str, stream: str = "") -> str:
    """The receipt of a command on `stream`, or of a transaction. The length keeps colons in names unambiguous."""
    return f"{RECEIPT_PREFIX}{partition}:{len(id)}:{id}:{stream}"


def id_in_receipt(name: str) -> str:
    """Return the id that `receipt_name` was given, or "" for any other name."""
    length, _, rest = name.removeprefix(RECEIPT_PREFIX).partition(":")[2].partition(":")
    return rest[: int(length)] if name.startswith(RECEIPT_PREFIX) and length.isdecimal() else ""


def partition_of_stream(key: bytes, partitions: int) -> int:
    """The only partition that may hold a key."""
    if key.startswith(_RECEIPT_PREFIX):
        digits = key[len(_RECEIPT_PREFIX) :].partition(b":")[0]
        if digits.isdigit() and len(digits) <= _PARTITION_DIGITS_MAX:
            return int(digits) % partitions
    return partition_of(key, partitions) if partitions > 1 else 0
