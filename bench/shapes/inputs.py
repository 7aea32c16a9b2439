"""Declares the shapes of input, and generates their record batches."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from random import Random
from typing import Any, NamedTuple

import msgspec

from bench.views.events import BEGIN_MS
from moldau.core.protocol.batch import Record, build_batch

_RARELY = 1_000


class Shape(NamedTuple):
    """One kind of input, and how the program declares it. `target` is its least rate, relative to the plain job."""

    value: str = "struct"
    form: str = "json"
    partitions: int = 1
    batch_records: int = 5_000
    compression: str = "none"
    is_traced: bool = False
    uses_dumps: bool = False  # `json.dumps(default=str)` writes spaces, also between a date and its time.
    region: str = "region"
    regions: int = 50
    block_records: int = 30_000  # The input repeats a block of this many records.
    rare_values: tuple[bytes | None, ...] = ()  # These replace the first values of every thousand.
    target: float | None = None


PLAIN = Shape()
SHAPES = {
    "24 partitions": Shape(partitions=24, target=0.8),
    "batches of three": Shape(batch_records=3, target=0.4),
    "traceparent": Shape(is_traced=True, target=0.7),
    "Avro": Shape(form="avro", target=0.8),
    "Protobuf": Shape(form="protobuf", target=0.5),
    "Decimal and datetime": Shape("exact", target=0.5),
    "Decimal and datetime from json.dumps": Shape("exact", uses_dumps=True, target=0.5),
    "no class": Shape("dict", target=0.5),
    "model without validators": Shape("model", target=0.5),
    "200,000 keys": Shape(regions=200_000, block_records=700_000, target=0.25),
    "lambda in filter": Shape("lambda", target=0.3),
}
OTHER_SHAPES = {
    "dataclass": Shape("dataclass"),
    "model with a validator": Shape("validated"),
    "model with Decimal and datetime": Shape("exact model"),
    "nested class and Literal": Shape("nested"),
    "null and missing fields": Shape("optional"),
    "escapes and non-ASCII text": Shape(region='"région"'),
    "three records with lz4": Shape(batch_records=3, compression="lz4"),
    "three records with zstd": Shape(batch_records=3, compression="zstd"),
    "rare invalid values": Shape("tolerant", rare_values=(b'{"id":"none"}',)),
    "rare tombstones": Shape(rare_values=(None,)),
    "JSON Schema": Shape(form="json-schema"),
    "SQL": Shape("sql"),
    "SQL on Avro": Shape("sql", "avro"),
    "SQL on Protobuf": Shape("sql", "protobuf"),
}


class WrittenPayment(msgspec.Struct):
    id: int
    region: str
    status: str
    cents: int
    price: str
    paid: datetime


class Block(NamedTuple):
    """The batches of one block, and the count and the sum of each region's paid amounts."""

    records: int
    batches: list[bytes]
    counts: Counter[str]
    totals: Counter[str]

    def result(self, repeats: int) -> list[dict[str, Any]]:
        """Return the rows that the program has after it has read the block this many times."""
        return [
            {"region": region, "n": count * repeats, "total": float(self.totals[region] * repeats)}
            for region, count in self.counts.items()
            if count
        ]


def block_of(shape: Shape, encode: Callable[[WrittenPayment], bytes]) -> Block:
    chance = Random(0)
    counts: Counter[str] = Counter()
    totals: Counter[str] = Counter()
    records = []
    for number in range(shape.block_records):
        region = f"{shape.region}-{chance.randrange(shape.regions)}"
        status = "paid" if chance.random() < 0.8 else "open"
        cents = chance.randrange(10_000)
        if number % _RARELY < len(shape.rare_values):
            value = shape.rare_values[number % _RARELY]
        else:
            paid = datetime(2026, 1, 1, 10, 0, number % 60, tzinfo=UTC)
            value = encode(
                WrittenPayment(id=number, region=region, status=status, cents=cents, price=f"{cents}.00", paid=paid)
            )
            counts[region] += status == "paid"
            totals[region] += cents * (status == "paid")
        trace = b"00-%032x-%016x-01" % (chance.getrandbits(128), chance.getrandbits(64))
        headers = [("traceparent", trace)] if shape.is_traced else []
        records.append(Record(number % shape.batch_records, BEGIN_MS, None, value, headers))
    batches = [
        build_batch(records[start : start + shape.batch_records], compression=shape.compression)
        for start in range(0, len(records), shape.batch_records)
    ]
    return Block(len(records), batches, counts, totals)


def as_json(shape: Shape, payment: WrittenPayment) -> bytes:
    row = msgspec.structs.asdict(payment)
    if shape.value == "nested":
        row["amount"] = {"cents": row.pop("cents"), "price": row.pop("price")}
    elif shape.value == "optional" and payment.cents % 3 == 0:
        del row["id"]
    elif shape.value == "optional" and payment.cents % 3 == 1:
        row["price"] = None
    return json.dumps(row, default=str).encode() if shape.uses_dumps else msgspec.json.encode(row)
