"""A program that joins two tables by a foreign key and groups the result.

moldau streams run tests.support.apps.shop_totals:app
"""

from __future__ import annotations

import msgspec

from moldau.streams import App, count, max, sum


class Item(msgspec.Struct):
    shop: str
    price: int


app = App("shop-totals", settings={"moldau.snapshot.interval.ms": "50"})
placed = app.table("items", value=Item).join(app.table("cities", value=str), on="shop")
placed.group_by("value").aggregate("per-city", n=count(), total=sum("price"), most=max("price")).to("totals")
