"""A view of accounts, as a user of the event store writes it."""

from __future__ import annotations

from sqlalchemy import Column, Connection, Integer, MetaData, String, Table

from moldau.eventstore import Projection, Recorded
from tests.support.apps.accounts import Deposited, Opened

balances = Table(
    "balances", MetaData(), Column("account", String(50), primary_key=True), Column("balance", Integer, nullable=False)
)
BALANCES = Projection("balances", [balances])


@BALANCES.on(Opened)
def _opened(database: Connection, recorded: Recorded) -> None:
    database.execute(balances.insert().values(account=recorded.stream, balance=0))


@BALANCES.on(Deposited)
def _deposited(database: Connection, recorded: Recorded) -> None:
    change = balances.update().where(balances.c.account == recorded.stream)
    database.execute(change.values(balance=balances.c.balance + recorded.event.amount))
