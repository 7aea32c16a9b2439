"""A `StateProjection` continues from the tables that release 0.6 (af202eb6b) wrote."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Annotated

import msgspec
import pytest
from sqlalchemy import create_engine

from moldau.eventstore import Decider, Personal, StateProjection, Store
from tests.streams.brokers import small_broker
from tests.support.samples import unpack_sample

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]

applied_amounts = []


# The sample has fingerprints of the state and of `evolve`, so they must not be edited.
class Opened(msgspec.Struct, tag="opened"):
    owner: Annotated[str, Personal(mask="(forgotten)")]


class Paid(msgspec.Struct, tag="paid"):
    amount: Decimal


class Tagged(msgspec.Struct, tag="tagged"):
    label: str


@dataclass(frozen=True)
class Account:
    owner: str = ""
    balance: Decimal = Decimal(0)
    labels: Sequence[str] | None = None  # JSON turns a tuple into a list, so a state with labels is not exact


def evolve(account, event):
    match event:
        case Opened(owner):
            return Account(owner)
        case Paid(amount):
            note_applied(amount)
            return replace(account, balance=account.balance + amount)
        case Tagged(label):
            return replace(account, labels=(account.labels or ()) + (label,))


def note_applied(amount):
    applied_amounts.append(amount)


def open_store(bootstrap, directory):
    events = [Opened, Paid, Tagged]
    return Store("accounts", events, bootstrap_servers=bootstrap, keys=f"sqlite:///{directory}/keys.db")


def accounts_view():
    decider = Decider(Account, lambda event, _: [event], evolve)
    return StateProjection("accounts", decider, columns=["owner", "balance"])


def test_the_states_of_0_6_continue(tmp_path, caplog):
    """Ann paid 1.25, Bob paid 2 and got the label `new`, and Eva paid 4. The release then ran the projection.

    Ann's row needs the stored state, Bob's row the table of inexact states, and Eva's row the table of subjects.
    """
    unpack_sample(Path(__file__).with_name("states_af202eb6b.tar.xz"), tmp_path)
    database = f"sqlite:///{tmp_path}/view.db"
    view = accounts_view()
    applied_amounts.clear()

    async def continue_view(bootstrap):
        async with open_store(bootstrap, tmp_path) as store:
            await store.append("ann", [Paid(Decimal(8))], expected=2)
            await store.append("bob", [Tagged("late")], expected=3)
            await store.forget("eva")
            await view.run(store, database, once=True)

    with small_broker(tmp_path / "data") as broker:
        asyncio.run(continue_view(f"{broker.host}:{broker.port}"))
    engine = create_engine(database)
    with engine.connect() as connection:
        rows = connection.execute(view.table.select().order_by("stream")).all()
    engine.dispose()
    assert [(row.stream, row.version, row.owner, row.balance) for row in rows] == [
        ("ann", 3, "Ann", Decimal("9.25")),
        ("bob", 4, "Bob", 2),
        ("eva", 2, "(forgotten)", 4),
    ]
    assert [row.state for row in rows] == [
        {"owner": "Ann", "balance": "9.25", "labels": None},
        {"owner": "Bob", "balance": "2", "labels": ["new", "late"]},
        {"owner": "(forgotten)", "balance": "4", "labels": None},
    ]
    assert set(applied_amounts) == {2, 4, 8}, "Ann's earlier payment is not applied again"
    assert "edited" not in caplog.text
