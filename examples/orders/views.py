"""The view that answers queries: a row per order, and what each customer has to pay."""

from __future__ import annotations

from typing import Any

from orders import EVENTS, Cancelled, Paid, Placed
from sqlalchemy import Column, Connection, Engine, Integer, MetaData, String, Table, inspect, select

from moldau.eventstore import Projection, Recorded, Store

orders = Table(
    "orders",
    MetaData(),
    Column("id", String(100), primary_key=True),
    Column("customer", String(200), index=True, nullable=False),
    Column("status", String(20), nullable=False),
    Column("due", Integer, nullable=False),
)
VIEW = Projection("orders", [orders])
STORE = Store("orders", EVENTS)  # what the projection reads; `moldau up` connects it


def list_orders(database: Engine, customer: str | None = None) -> list[dict[str, Any]]:
    query = select(orders).order_by(orders.c.id).limit(1000)
    if customer is not None:
        query = query.where(orders.c.customer == customer)
    with database.connect() as connection:
        if not inspect(connection).has_table(orders.name):  # the projection is only just starting
            return []
        return [dict(row._mapping) for row in connection.execute(query)]


@VIEW.on(Placed)
def placed(database: Connection, recorded: Recorded) -> None:
    event = recorded.event
    database.execute(
        orders.insert().values(id=recorded.stream, customer=event.customer, status="open", due=event.cents)
    )


@VIEW.on(Paid)
def paid(database: Connection, recorded: Recorded) -> None:
    row = orders.c.id == recorded.stream
    database.execute(orders.update().where(row).values(due=orders.c.due - recorded.event.cents))
    database.execute(orders.update().where(row, orders.c.due == 0).values(status="paid"))


@VIEW.on(Cancelled)
def cancelled(database: Connection, recorded: Recorded) -> None:
    database.execute(orders.update().where(orders.c.id == recorded.stream).values(status="cancelled", due=0))
