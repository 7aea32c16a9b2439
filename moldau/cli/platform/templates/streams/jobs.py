"""The stream program: the orders and revenue of each product, in windows of ten seconds."""

from datetime import timedelta

import msgspec

from moldau.streams import App, col, count, sum, tumbling


class Order(msgspec.Struct):
    product: str
    cents: int
    at: int  # milliseconds since 1970


app = App("sales")
orders = app.stream("orders", value=Order, timestamp="at", dead_letters="orders-rejected")
sales = (
    orders.filter(col("cents") > 0)
    .group_by("product")
    .window(tumbling(timedelta(seconds=10)), grace=timedelta(seconds=2))
    .aggregate("sales", orders=count(), cents=sum("cents"))
)
sales.to("sales")
