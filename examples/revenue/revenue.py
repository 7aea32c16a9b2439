"""Revenue by country, from the change events of two tables."""

from decimal import Decimal

import msgspec

from moldau.streams import App, count, sum


class Order(msgspec.Struct):
    customer_id: int
    amount: Decimal


class Customer(msgspec.Struct):
    country: str


app = App("revenue")
orders = app.table("shop.public.orders", value=Order, changes="debezium")
customers = app.table("shop.public.customers", value=Customer, changes="debezium")
placed = orders.join(customers, on="customer_id", name="placed")
totals = placed.group_by("country").aggregate("by-country", orders=count(), amount=sum("amount"))
totals.to("revenue", view=True)
