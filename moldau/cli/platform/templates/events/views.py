"""The projection: keeps a SQL table with the balance of each account."""

from accounts import Deposited, Withdrawn
from sqlalchemy import BigInteger, Column, Connection, MetaData, String, Table

from moldau.eventstore import Projection, Recorded

table = Table(
    "balances",
    MetaData(),
    Column("account", String(100), primary_key=True),
    Column("cents", BigInteger, nullable=False),
)
balances = Projection("balances", [table])


@balances.on(Deposited)
def deposited(database: Connection, recorded: Recorded) -> None:
    add(database, recorded.stream, recorded.event.cents)


@balances.on(Withdrawn)
def withdrawn(database: Connection, recorded: Recorded) -> None:
    add(database, recorded.stream, -recorded.event.cents)


def add(database: Connection, account: str, cents: int) -> None:
    update = table.update().where(table.c.account == account).values(cents=table.c.cents + cents)
    if not database.execute(update).rowcount:
        database.execute(table.insert().values(account=account, cents=cents))
