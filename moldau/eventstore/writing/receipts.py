"""Receipts: the stored results of transactions, and of commands that produced no events."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from moldau.eventstore.errors import EventsDeleted
from moldau.eventstore.logs.log import EncodedEvent, StoredEvent, StreamPage, StreamWrite

RECEIPT_TYPE = "moldau.receipt"


class Receipt(msgspec.Struct, tag=RECEIPT_TYPE):
    """The record that proves a commit. It holds the stream versions after that commit."""

    versions: dict[str, int]


_DECODER = msgspec.json.Decoder(Receipt)


def receipt_write(name: str, versions: Mapping[str, int]) -> StreamWrite:
    return StreamWrite(name, 0, [EncodedEvent(RECEIPT_TYPE, msgspec.json.encode(Receipt(dict(versions))))])


def versions_in(receipt: StreamPage) -> dict[str, int]:
    """Return the stream versions from a receipt, which is the stored result of an earlier write.

    Raise EventsDeleted if the receipt was deleted from the topic.
    """
    if not receipt.events:
        raise EventsDeleted("a write with this id has taken effect before, but its result was deleted from the topic")
    return versions_of(receipt.events[0])


def versions_of(record: StoredEvent) -> dict[str, int]:
    """Decode the record of a receipt, and return its stream versions."""
    return _DECODER.decode(record.data).versions
