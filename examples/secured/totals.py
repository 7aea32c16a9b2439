"""The amount ordered of each product. Both teams run this program, under the same name."""

from __future__ import annotations

import msgspec

from moldau.streams import App, sum


class Order(msgspec.Struct):
    product: str
    amount: int


app = App("totals")
orders = app.stream("orders", value=Order)
orders.group_by("product").aggregate("per-product", total=sum("amount")).to("totals")
