"""Receipts: the stored results of transactions, and of commands that produced no events."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from moldau.eventstore.logs.log import EncodedEvent, StoredEvent, StreamWrite

RECEIPT_TYPE = "moldau.receipt"


class Receipt(msgspec.Struct, tag=RECEIPT_TYPE):
    """The versions of the streams afterwards."""

    versions: dict[str, int]


_DECODER = msgspec.json.Decoder(Receipt)


def receipt_write(name: str, versions: Mapping[str, int]) -> StreamWrite:
    return StreamWrite(name, 0, [EncodedEvent(RECEIPT_TYPE, msgspec.json.encode(Receipt(dict(versions))))])


def versions_in(receipt: StoredEvent) -> dict[str, int]:
    return _DECODER.decode(receipt.data).versions
