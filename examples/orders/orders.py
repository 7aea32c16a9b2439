"""An order: its events, commands and rules. There is no I/O here."""

from typing import Annotated

from pydantic import BaseModel, Field

from moldau.eventstore import Decider, Personal

FORGOTTEN = "(forgotten)"

# Ids become part of stream names, which are never encrypted: an id must not be a name or an address.
Id = Annotated[str, Field(pattern=r"^[A-Za-z0-9_-]{1,50}$")]
Quantity = Annotated[int, Field(gt=0, le=1_000_000)]


class NotAllowed(Exception):
    """A command that the rules reject."""


class Placed(BaseModel, frozen=True):
    customer: str
    email: Annotated[str, Personal(mask=FORGOTTEN, subject="customer")]  # encrypted with the customer's key
    sku: str
    quantity: int


class Paid(BaseModel, frozen=True):
    reference: str


class Cancelled(BaseModel, frozen=True):
    reason: str


class Place(BaseModel):
    customer: Id
    email: Annotated[str, Field(pattern=r"^[^@\s]+@[^@\s]+$", max_length=200)]
    sku: Id
    quantity: Quantity


class Pay(BaseModel):
    reference: Id


class Cancel(BaseModel):
    """The customer's request."""


class Expire(BaseModel):
    """The time to pay is over."""


class Order(BaseModel, frozen=True):
    status: str = "not placed"
    customer: str = ""
    email: str = ""
    sku: str = ""
    quantity: int = 0


def decide(command: Place | Pay | Cancel | Expire, order: Order) -> list[Placed | Paid | Cancelled]:
    match command, order.status:
        case Place(), "not placed":
            return [Placed(**command.model_dump())]
        case Pay(reference=reference), "open":
            return [Paid(reference=reference)]
        case Cancel(), "open":
            return [Cancelled(reason="by the customer")]
        case Expire(), "open":
            return [Cancelled(reason="not paid in time")]
        case Expire(), _:  # paid or cancelled at the last moment
            return []
    raise NotAllowed(f"the order is {order.status}")


def evolve(order: Order, event: Placed | Paid | Cancelled) -> Order:
    if isinstance(event, Placed):
        return Order(status="open", **event.model_dump())
    return order.model_copy(update={"status": "paid" if isinstance(event, Paid) else "cancelled"})


ORDERS = Decider(Order, decide, evolve)
