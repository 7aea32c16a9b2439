"""The stock of one product. It never goes below zero."""

from orders import NotAllowed, Quantity
from pydantic import BaseModel

from moldau.eventstore import Decider


class Received(BaseModel, frozen=True):
    quantity: int


class Reserved(BaseModel, frozen=True):
    order: str
    quantity: int


class Released(BaseModel, frozen=True):
    order: str
    quantity: int


class Receive(BaseModel):
    quantity: Quantity


class Reserve(BaseModel):
    order: str
    quantity: int


class Release(BaseModel):
    order: str
    quantity: int


def decide(command: Receive | Reserve | Release, available: int) -> list[Received | Reserved | Released]:
    match command:
        case Receive(quantity=quantity):
            return [Received(quantity=quantity)]
        case Reserve(order=order, quantity=quantity):
            if quantity > available:
                raise NotAllowed(f"only {available} in stock")
            return [Reserved(order=order, quantity=quantity)]
        case Release(order=order, quantity=quantity):
            return [Released(order=order, quantity=quantity)]


def evolve(available: int, event: Received | Reserved | Released) -> int:
    return available - event.quantity if isinstance(event, Reserved) else available + event.quantity


STOCK = Decider(int, decide, evolve)
