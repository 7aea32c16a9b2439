"""The event store. Each process opens its own copy."""

import os
from pathlib import Path

from orders import Cancelled, Paid, Placed
from stock import Received, Released, Reserved

from moldau.eventstore import Store

DATA = Path(os.environ.get("PLATFORM_DATA", "data"))

# The names are stored in the events: keep them when you rename a class.
EVENTS = {
    "order-placed": Placed,
    "order-paid": Paid,
    "order-cancelled": Cancelled,
    "stock-received": Received,
    "stock-reserved": Reserved,
    "stock-released": Released,
}
STORE = Store(
    "orders", EVENTS, bootstrap_servers=os.environ.get("MOLDAU_BOOTSTRAP"), keys=f"sqlite:///{DATA / 'keys.db'}"
)
