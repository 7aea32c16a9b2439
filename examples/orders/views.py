"""The SQL table with each order's current state."""

from orders import ORDERS

from moldau.eventstore import StateProjection

VIEW = StateProjection("orders", ORDERS, prefix="order-", columns=["customer"], version=2)
