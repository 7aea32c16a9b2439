"""Two releases of one service. The second renames a type, splits another, and adds a third."""

from __future__ import annotations

import msgspec
import sqlalchemy as sa

from moldau.eventstore import Decider, Deleted, ProcessManager, Projection, Snapshots, Store, Subscription

TOPIC = "bank"
LINES = sa.Table("lines", sa.MetaData(), sa.Column("stream", sa.String), sa.Column("amount", sa.Integer))


class Booking(msgspec.Struct, frozen=True):
    token: int  # unique, also after a restore
    amount: int
    before: int  # the balance that it was decided on


class Booked(Booking, tag="booked"): ...


class Doubled(Booking, tag="doubled"):
    """It counts twice."""


class Credited(Booking, tag="credited"): ...


class Rewarded(Booking, tag="rewarded"): ...


class Audited(msgspec.Struct, frozen=True, tag="audited"):
    token: int
    total: int  # of its process


class Total(msgspec.Struct):
    amount: int = 0


def worth(event):
    return event.amount * (2 if isinstance(event, Doubled) else 1)


def decide(command, balance):
    kind, token, amount = command
    return [kind(token, amount, balance)]


BALANCE = Decider(
    int, decide, lambda balance, event: balance + worth(event), snapshots=Snapshots("balance", int, every=3)
)
AMOUNTS = Decider(list, decide, lambda amounts, event: [*amounts, worth(event)])  # a state that cannot be cached
AUDITS = Decider(int, lambda audit, _: [audit], lambda count, _: count + 1)
UPCAST = {
    "booked": lambda fields: {**fields, "type": "credited"},
    "doubled": lambda fields: [Credited(**fields), Credited(**fields)],
}


class Release:
    """`delivered` gets the tokens that its subscription sees."""

    def __init__(self, number, bootstrap, partitions, delivered):
        self.kinds = [Booked, Doubled] if number == 1 else [Credited, Rewarded]
        self.store = Store(
            TOPIC,
            [*self.kinds, Audited],
            upcast={} if number == 1 else UPCAST,
            bootstrap_servers=bootstrap,
            partitions=partitions,
        )
        self.view = Projection("lines", [LINES])
        self.mailer = Subscription("mailer")
        self.auditor = ProcessManager("auditor", Total)

        @self.view.on(*self.kinds)
        def add_line(database, recorded):
            database.execute(LINES.insert().values(stream=recorded.stream, amount=worth(recorded.event)))

        if number > 1:

            @self.view.on(Deleted)
            def remove_lines(database, recorded):
                database.execute(LINES.delete().where(LINES.c.stream == recorded.stream))

        @self.mailer.on(*self.kinds)
        async def deliver(recorded):
            delivered.add(recorded.event.token)

        @self.auditor.on(*self.kinds)
        def audit(process, recorded):
            process.state.amount += worth(recorded.event)
            if recorded.is_last_part:
                process.send(AUDITS, f"audit-{process.id}", Audited(recorded.event.token, process.state.amount))
