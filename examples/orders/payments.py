"""A process manager: it cancels an order that is not paid in time, and releases the stock of a cancelled one."""

import os
from datetime import timedelta

from orders import ORDERS, Cancelled, Expire, Paid, Placed
from pydantic import BaseModel
from stock import STOCK, Release

from moldau.eventstore import Process, ProcessManager, Recorded

TIME_TO_PAY = timedelta(seconds=float(os.environ.get("ORDERS_PAYMENT_SECONDS", "900")))


class Reservation(BaseModel):
    sku: str = ""
    quantity: int = 0


PAYMENTS = ProcessManager("payments", Reservation)  # one process per order; its id is the order's stream


@PAYMENTS.on(Placed)
def placed(process: Process[Reservation], recorded: Recorded) -> None:
    process.state = Reservation(sku=recorded.event.sku, quantity=recorded.event.quantity)
    process.set_timeout("payment", TIME_TO_PAY)


@PAYMENTS.on(Paid)
def paid(process: Process[Reservation], _recorded: Recorded) -> None:
    process.finish()


@PAYMENTS.on_timeout("payment")
def expired(process: Process[Reservation]) -> None:
    # A payment may still win the race, so the stock is released only after the order has been cancelled.
    process.send(ORDERS, process.id, Expire())


@PAYMENTS.on(Cancelled)
def cancelled(process: Process[Reservation], _recorded: Recorded) -> None:
    process.send(STOCK, f"stock-{process.state.sku}", Release(order=process.id, quantity=process.state.quantity))
    process.finish()
