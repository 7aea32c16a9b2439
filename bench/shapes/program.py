"""Filters payments and sums them by region. The arguments are those of `main`."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Literal

import msgspec
import pydantic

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


class PaymentModel(pydantic.BaseModel):
    id: int
    region: str
    status: str
    cents: int


class ValidatedPayment(PaymentModel):
    @pydantic.field_validator("status")
    @classmethod
    def in_lower_case(cls, status: str) -> str:
        return status.lower()


class ExactPaymentModel(pydantic.BaseModel):
    id: int
    region: str
    status: str
    price: Decimal
    paid: datetime


class Amount(msgspec.Struct):
    cents: int
    price: str


class NestedPayment(msgspec.Struct):
    id: int
    region: str
    status: Literal["paid", "open"]
    amount: Amount


class OptionalPayment(msgspec.Struct):
    region: str
    status: str
    cents: int
    id: int | None = None
    price: str | None = None


# Each way to declare the input has a value type, and the field to sum.
_VALUES = {
    "struct": (Payment, "cents"),
    "tolerant": (Payment, "cents"),
    "lambda": (Payment, "cents"),
    "model": (PaymentModel, "cents"),
    "validated": (ValidatedPayment, "cents"),
    "exact model": (ExactPaymentModel, "price"),
    "dataclass": (PaymentData, "cents"),
    "exact": (ExactPayment, "price"),
    "nested": (NestedPayment, "amount.cents"),
    "optional": (OptionalPayment, "cents"),
    "dict": (dict, col("cents", int)),
}
_SQL = """
CREATE TABLE {topic} (id BIGINT, region TEXT, status TEXT, cents BIGINT) WITH (format = '{form}');
CREATE MATERIALIZED VIEW {topic}_sums AS
SELECT region, count(*) AS n, sum(cents) AS total FROM {topic} WHERE status = 'paid' GROUP BY region
"""


def main(bootstrap: str, registry_url: str, topic: str, value: str, form: str) -> None:
    # The program is suspended while its backlog is written, and must keep its partitions meanwhile.
    settings = {"session.timeout.ms": "120000", "schema.registry.url": registry_url}
    app = App(topic, bootstrap_servers=bootstrap, settings=settings)
    if value == "sql":
        app.sql(_SQL.format(topic=topic, form=form))
    else:
        kind, amount = _VALUES[value]
        payments = app.stream(topic, value=kind, format=form, errors="skip" if value == "tolerant" else "stop")
        paid = payments.filter((lambda row: row.status == "paid") if value == "lambda" else col("status") == "paid")
        paid.group_by("region").aggregate("sums", n=count(), total=sum(amount)).to(f"{topic}_sums")
    app.run(http="")


if __name__ == "__main__":
    main(*sys.argv[1:])
