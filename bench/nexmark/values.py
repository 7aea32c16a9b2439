"""The values of the Nexmark topics. Times are milliseconds since 1970, and prices are cents."""

from __future__ import annotations

import msgspec


class Person(msgspec.Struct):
    id: int
    name: str
    email: str
    card: str
    city: str
    state: str
    at: int
    extra: str


class Auction(msgspec.Struct):
    id: int
    item: str
    description: str
    initial_bid: int
    reserve: int
    at: int
    expires: int
    seller: int
    category: int
    extra: str


class Bid(msgspec.Struct):
    auction: int
    bidder: int
    price: int
    channel: str
    url: str
    at: int
    extra: str


class Label(msgspec.Struct):
    """A row of the side input of q13."""

    label: str
