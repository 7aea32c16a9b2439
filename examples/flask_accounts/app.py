"""Accounts with Flask. One `SyncStore` serves all threads, and each gunicorn worker connects after the fork."""

import os
from dataclasses import dataclass

from flask import Flask, abort, request

from moldau.eventstore import Conflict, Decider, SyncStore, SyncTransaction, Unreachable


@dataclass(frozen=True)
class Booked:
    cents: int


class Overdrawn(Exception):
    """The balance would be negative."""


def decide(cents: int, balance: int) -> list[Booked]:
    if balance + cents < 0:
        raise Overdrawn(f"the balance is only {balance}")
    return [Booked(cents)]


ACCOUNTS = Decider(int, decide, lambda balance, event: balance + event.cents)

store = SyncStore("accounts", {"booked": Booked}, bootstrap_servers=os.environ.get("MOLDAU_BOOTSTRAP"))
# With --preload this runs once, before the fork. The id makes it take effect only at the first start.
store.handle(ACCOUNTS, "account-bank", 1000, id="opening-balance")

app = Flask(__name__)
app.register_error_handler(Overdrawn, lambda error: ({"error": str(error)}, 409))
for kind in (Conflict, Unreachable):  # the client repeats its request with the same id
    app.register_error_handler(kind, lambda error: ({"error": str(error)}, 503))


@app.get("/accounts/<name>")
def show(name: str) -> dict[str, int]:
    balance, _ = store.load(ACCOUNTS, f"account-{name}")
    return {"balance": balance}


@app.put("/transfers/<id>")
def transfer(id: str) -> dict[str, bool]:
    source, target, cents = request.form["from"], request.form["to"], request.form.get("cents", 0, type=int)
    if cents <= 0 or len(id.encode()) > 36:
        abort(400, "cents must be a positive number, and the id at most 36 bytes long")

    def book(tx: SyncTransaction) -> None:
        tx.handle(ACCOUNTS, f"account-{source}", -cents)
        tx.handle(ACCOUNTS, f"account-{target}", cents)

    return {"repeated": store.atomically(book, id=id).repeated}
