"""Filters payments and sums them by region. The arguments are BOOTSTRAP and the name of the value's type."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import msgspec

from moldau.streams import App, col, count, sum


class Payment(msgspec.Struct):
    id: int
    region: str
    status: str
    cents: int


@dataclass
class PaymentData:
    id: int
    region: str
    status: str
    cents: int


class ExactPayment(msgspec.Struct):
    id: int
    region: str
    status: str
    price: Decimal
    paid: datetime


_TYPES = {"struct": Payment, "dataclass": PaymentData, "exact": ExactPayment, "dict": dict}


def main(bootstrap: str, value: str) -> None:
    # The program is suspended while its backlog is written, and must keep its partitions meanwhile.
    app = App("shapes", bootstrap_servers=bootstrap, settings={"session.timeout.ms": "120000"})
    amount = {"exact": "price", "dict": col("cents", int)}.get(value, "cents")
    paid = app.stream("payments", value=_TYPES[value]).filter(col("status") == "paid")
    paid.group_by("region").aggregate("sums", n=count(), total=sum(amount)).to("result")
    app.run(http="")


if __name__ == "__main__":
    main(*sys.argv[1:])
