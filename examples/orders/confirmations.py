"""A subscription that confirms each order. It writes the mails to a folder; put your mail service in its place."""

from orders import FORGOTTEN, Placed
from store import DATA

from moldau.eventstore import Forgotten, Recorded, Subscription

OUTBOX = DATA / "outbox"
CONFIRMATIONS = Subscription("confirmations", concurrency=1)  # so that `forgotten` does not overtake a mail


@CONFIRMATIONS.on(Placed)
def confirm(recorded: Recorded) -> None:
    order = recorded.event
    if order.email == FORGOTTEN:
        return
    OUTBOX.mkdir(exist_ok=True)
    # An event may be delivered again. With its id in the name, the second mail replaces the first.
    mail = OUTBOX / f"{order.customer}.{recorded.event_id}.txt"
    mail.write_text(f"To: {order.email}\n\nWe have reserved {order.quantity} x {order.sku} for you.\n", "utf-8")


@CONFIRMATIONS.on(Forgotten)
def forgotten(recorded: Recorded) -> None:
    for mail in OUTBOX.glob("*.txt"):
        if mail.name.partition(".")[0] == recorded.event.subject:
            mail.unlink(missing_ok=True)
