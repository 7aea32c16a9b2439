"""Transfers between accounts, with a rule over a stream that is only read, and the checks of their history.

Accounts are joint in pairs (0 and 1, 2 and 3, ...). One may be overdrawn as long as the pair is not, so a transfer
reads the payer's partner without writing to it: two withdrawals from one pair are the classic write skew.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from random import Random

import msgspec

from moldau.eventstore import Decider, Recorded, Store, Transaction

OPENING_BALANCE = 10


class Booked(msgspec.Struct, frozen=True, tag="booked"):
    """`partner_version`: for a withdrawal, the version of the partner account on which it was decided."""

    amount: int
    partner_version: int = -1


class Overdrawn(Exception):
    """The pair has too little."""


EVENTS = (Booked,)
BALANCE: Decider[Booked, int] = Decider(int, lambda booked, _: [booked], lambda total, booked: total + booked.amount)


class Transfer(msgspec.Struct, frozen=True):
    """Call it with a transaction."""

    payer: int
    payee: int
    amount: int

    @classmethod
    def draw(cls, random: Random, accounts: int) -> Transfer:
        payer, payee = random.sample(range(accounts), 2)
        return cls(payer, payee, random.randint(1, 2 * OPENING_BALANCE))

    async def __call__(self, tx: Transaction) -> None:
        own, _ = await tx.load(BALANCE, account(self.payer))
        partner, version = await tx.load(BALANCE, account(self.payer ^ 1))
        if own + partner < self.amount:
            raise Overdrawn
        await tx.handle(BALANCE, account(self.payer), Booked(-self.amount, version))
        await tx.handle(BALANCE, account(self.payee), Booked(self.amount))


def account(number: int) -> str:
    return f"acc-{number}"


async def open_accounts(store: Store, accounts: int) -> None:
    """Safe to repeat."""
    for number in range(accounts):
        await store.append(account(number), [Booked(OPENING_BALANCE)], expected=0, id="open")


def problems(events: Iterable[Recorded], accounts: int, done: Collection[str], refused: Collection[str]) -> list[str]:
    """What is wrong with a history. `done`: the acknowledged ids. `refused`: those reported as failed."""
    streams: dict[str, list[Recorded]] = {account(number): [] for number in range(accounts)}
    for recorded in events:
        streams[recorded.stream].append(recorded)
    everything = [recorded for stream in streams.values() for recorded in stream]
    counts = Counter(recorded.id for recorded in everything if recorded.id != "open")
    found = [f"lost: {id}" for id in done if id not in counts]
    found += [f"reported as failed, but committed: {id}" for id in refused if id in counts]
    found += [f"{'twice' if count > 2 else 'half'}: {id}" for id, count in counts.items() if count != 2]
    if (total := sum(recorded.event.amount for recorded in everything)) != accounts * OPENING_BALANCE:
        found.append(f"the total is {total}")
    for name, stream in streams.items():
        if [recorded.version for recorded in stream] != list(range(1, len(stream) + 1)):
            found.append(f"the versions of {name} have gaps or repeat")
    return found or _serial_order_problems([streams[account(number)] for number in range(accounts)])


def _serial_order_problems(streams: list[list[Recorded]]) -> list[str]:
    """Replay the transfers one by one, each on the versions that it saw. Write skew leaves no such order."""
    places: dict[str, list[tuple[int, Recorded]]] = {}
    readers: Counter[tuple[int, int]] = Counter()  # transfers still to be replayed, by the version that they read
    for number, stream in enumerate(streams):
        for recorded in stream[1:]:
            places.setdefault(recorded.id, []).append((number, recorded))
            readers[number ^ 1, recorded.event.partner_version] += 1
    versions = [1] * len(streams)
    balances = [OPENING_BALANCE] * len(streams)

    def replay(id: str) -> bool:
        (payer, paid), _ = booked = sorted(places[id], key=lambda place: place[1].event.amount)
        read = payer ^ 1, paid.event.partner_version
        if versions[read[0]] != read[1]:
            return False
        for number, recorded in booked:
            at = number, versions[number]
            if recorded.version != at[1] + 1 or readers[at] > (at == read):
                return False
        if balances[payer] + balances[payer ^ 1] + paid.event.amount < 0:
            return False
        readers[read] -= 1
        for number, recorded in booked:
            versions[number] += 1
            balances[number] += recorded.event.amount
        return True

    while upcoming := [stream[at].id for stream, at in zip(streams, versions, strict=True) if at < len(stream)]:
        if not any(map(replay, upcoming)):
            return [f"write skew: no serial order goes on with any of {upcoming}"]
    return []
