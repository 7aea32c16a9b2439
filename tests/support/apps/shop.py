"""Two stream programs and a projection of a shop, for the tests of what they report."""

from __future__ import annotations

import os
from datetime import timedelta

import msgspec
from sqlalchemy import Connection

from moldau import streams
from moldau.eventstore import Projection, Recorded, Store
from moldau.streams import App, col, tumbling
from tests.support.apps.accounts import EVENTS, Deposited

IS_FIXED = "SHOP_IS_FIXED" in os.environ  # the user has changed the code after a failure


class Order(msgspec.Struct):
    time: int
    city: str | None
    email: str
    amount: int


class City(msgspec.Struct):
    country: str


# One order must be dropped as late.
_DROPS_LATE = {"moldau.late.records": "drop", "moldau.grace.ms": "0", "moldau.late.records.keep": "false"}
sales = App("sales", settings=_DROPS_LATE)
_orders = sales.stream("orders", value=Order, timestamp="time", dead_letters="orders-dead", idle=None)
_by_city = _orders.group_by("city").window(tumbling(timedelta(minutes=1)), keep=timedelta(days=1))
_by_city.aggregate("by-city", n=streams.count(), total=streams.sum("amount"), last=streams.max("time")).to("totals")
_orders.group_by("email", "amount").aggregate("by-customer", n=streams.count())
_cities = sales.table("cities", value=City, partitioned_by_key=True)
_orders.filter(col("amount") > 100).join(_cities, on="city").to("large-orders")

strict = App("strict")
strict.stream("numbers", value=int, errors="skip" if IS_FIXED else "stop").to("checked")

store = Store("accounts", EVENTS, partitions=2)
deposits = Projection("deposits", [])


@deposits.on(Deposited)
def _deposited(_database: Connection, recorded: Recorded) -> None:
    if recorded.event.amount < 0 and not IS_FIXED:
        raise ValueError(f"a deposit of {recorded.event.amount}")
