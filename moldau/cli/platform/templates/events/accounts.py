"""Bank accounts: their events, commands and rules. Each account is a stream of events in the topic `accounts`."""

import os

import msgspec

from moldau.eventstore import Decider, Store


class Deposited(msgspec.Struct, frozen=True, tag="deposited"):  # the tag is the stored name
    cents: int


class Withdrawn(msgspec.Struct, frozen=True, tag="withdrawn"):
    cents: int


class Deposit(msgspec.Struct, tag="deposit"):
    cents: int


class Withdraw(msgspec.Struct, tag="withdraw"):
    cents: int


class Rejected(Exception):
    """A command that the rules do not allow."""


def decide(command: Deposit | Withdraw, balance: int) -> list[Deposited | Withdrawn]:
    if command.cents <= 0:
        raise Rejected("the amount must be positive")
    if isinstance(command, Deposit):
        return [Deposited(command.cents)]
    if command.cents > balance:
        raise Rejected(f"the balance is {balance} cents, less than {command.cents}")
    return [Withdrawn(command.cents)]


def evolve(balance: int, event: Deposited | Withdrawn) -> int:
    return balance + event.cents if isinstance(event, Deposited) else balance - event.cents


EVENTS = [Deposited, Withdrawn]
account = Decider(int, decide, evolve)  # the state is the balance, which starts at int(), or 0
store = Store("accounts", EVENTS, bootstrap_servers=os.environ.get("MOLDAU_BOOTSTRAP", "localhost:9092"))
