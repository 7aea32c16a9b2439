"""The events of accounts, as a user of the event store writes them."""

from __future__ import annotations

import msgspec

from moldau.eventstore import Decider


class Opened(msgspec.Struct, frozen=True, tag="account-opened"):
    owner: str


class Deposited(msgspec.Struct, frozen=True, tag="deposited"):
    amount: int


class Account(msgspec.Struct, frozen=True):
    owner: str = ""
    balance: int = 0


class Deposit(msgspec.Struct, frozen=True):
    amount: int


class Refused(Exception):
    """What a command may not do."""


def decide(command: Deposit, account: Account) -> list[Deposited]:
    if not account.owner:
        raise Refused("there is no such account")
    return [Deposited(command.amount)] if command.amount else []


def evolve(account: Account, event: Opened | Deposited) -> Account:
    if isinstance(event, Opened):
        return Account(event.owner)
    return Account(account.owner, account.balance + event.amount)


ACCOUNTS = Decider(Account, decide, evolve)
EVENTS = (Opened, Deposited)
