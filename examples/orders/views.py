"""A projection: the SQL table that lists each customer's orders."""

from typing import Any

from orders import FORGOTTEN, Cancelled, Paid, Placed
from sqlalchemy import Column, Connection, Engine, Integer, MetaData, String, Table, inspect, select

from moldau.eventstore import Forgotten, Projection, Recorded

orders = Table(
    "orders",
    MetaData(),
    Column("id", String(50), primary_key=True),
    Column("customer", String(50), index=True, nullable=False),
    Column("email", String(200), nullable=False),
    Column("sku", String(50), nullable=False),
    Column("quantity", Integer, nullable=False),
    Column("status", String(20), nullable=False),
)
VIEW = Projection("orders", [orders])


@VIEW.on(Placed)
def placed(database: Connection, recorded: Recorded) -> None:
    order = recorded.stream.removeprefix("order-")
    database.execute(orders.insert().values(id=order, status="open", **recorded.event.model_dump()))


@VIEW.on(Paid, Cancelled)
def closed(database: Connection, recorded: Recorded) -> None:
    row = orders.c.id == recorded.stream.removeprefix("order-")
    status = "paid" if isinstance(recorded.event, Paid) else "cancelled"
    database.execute(orders.update().where(row).values(status=status))


@VIEW.on(Forgotten)
def forgotten(database: Connection, recorded: Recorded) -> None:
    database.execute(orders.update().where(orders.c.customer == recorded.event.subject).values(email=FORGOTTEN))


def orders_of(database: Engine, customer: str) -> list[dict[str, Any]]:
    with database.connect() as connection:
        if not inspect(connection).has_table(orders.name):  # the projection has never run
            return []
        query = select(orders).where(orders.c.customer == customer).order_by(orders.c.id).limit(1000)
        return [dict(row) for row in connection.execute(query).mappings()]
