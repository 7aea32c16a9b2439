"""One side of the transfers row, in a process of its own; prints a JSON object.

    python -m bench.transfers_load moldau SECONDS HOST:PORT
    python -m bench.transfers_load peer SECONDS PORT

32 writers move money between random pairs of 1,000 accounts: load both, check the balance, save both atomically, and
start again after a conflict. Ours are tasks, and also store each transfer's id. The peer, `eventsourcing` on
PostgreSQL, uses threads with a connection each, its aggregate cache, and its faster database functions.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Any

import msgspec
import uvloop

ACCOUNTS = 1_000
WRITERS = 32
OPENING_BALANCE = 1_000_000
WARM_UP = 80  # transfers of each writer that are not measured: nearly every account is then cached


class Booked(msgspec.Struct, frozen=True, tag="booked"):
    amount: int


def decide(amount: int, balance: int) -> list[Booked]:
    if balance + amount < 0:
        raise ValueError("overdrawn")
    return [Booked(amount)]


def goes_on(writer: int, done: int, end: float) -> bool:
    """Writers with negative numbers warm up."""
    return done < WARM_UP if writer < 0 else time.monotonic() < end


def figures(done: int, begun: float, used: float) -> dict[str, float]:
    return {"rate": done / (time.monotonic() - begun), "cpu_us": (time.process_time() - used) / done * 1e6}


async def transfers(seconds: float, address: str) -> dict[str, float]:
    from moldau.eventstore import Decider, Store, Transaction

    accounts: Decider[int, int] = Decider(int, decide, lambda balance, booked: balance + booked.amount)
    names = [f"acc-{number}" for number in range(ACCOUNTS)]

    async def transfer(payer: str, payee: str, tx: Transaction) -> None:
        await tx.handle(accounts, payer, -5)
        await tx.handle(accounts, payee, 5)

    async def writer(number: int) -> int:
        random = Random(str(number))
        done = 0
        while goes_on(number, done, end):
            await store.atomically(partial(transfer, *random.sample(names, 2)), id=f"transfer-{number}-{done}")
            done += 1
        return done

    async def total() -> int:
        return sum(balance for balance, _ in await asyncio.gather(*(store.load(accounts, name) for name in names)))

    async with Store(f"transfers-{time.time_ns()}", [Booked], bootstrap_servers=address) as store:
        await asyncio.gather(*(store.append(name, [Booked(OPENING_BALANCE)], expected=0) for name in names))
        end = 0.0
        warm = sum(await asyncio.gather(*map(writer, range(-WRITERS, 0))))
        begun = time.monotonic()
        used = time.process_time()
        end = begun + seconds
        done = sum(await asyncio.gather(*map(writer, range(WRITERS))))
        found = figures(done, begun, used)
        assert await total() == ACCOUNTS * OPENING_BALANCE
        assert sum([1 async for _ in store.read_all()]) == ACCOUNTS + 2 * (warm + done)
        return found


def peer_transfers(seconds: float, port: str) -> dict[str, float]:
    from eventsourcing.application import Application
    from eventsourcing.domain import Aggregate, event
    from eventsourcing.persistence import IntegrityError

    class Account(Aggregate):
        def __init__(self) -> None:
            self.balance = OPENING_BALANCE

        @event("Booked")
        def book(self, amount: int) -> None:
            if self.balance + amount < 0:
                raise ValueError("overdrawn")
            self.balance += amount

    app: Any = Application(
        env={
            "PERSISTENCE_MODULE": "eventsourcing.postgres",
            "POSTGRES_DBNAME": "postgres",
            "POSTGRES_HOST": "127.0.0.1",
            "POSTGRES_PORT": port,
            "POSTGRES_USER": "postgres",
            "POSTGRES_PASSWORD": "unused",
            "POSTGRES_POOL_SIZE": str(WRITERS),
            "POSTGRES_ENABLE_DB_FUNCTIONS": "y",
            "AGGREGATE_CACHE_MAXSIZE": str(ACCOUNTS),
        }
    )
    opened = [Account() for _ in range(ACCOUNTS)]
    app.save(*opened)
    ids = [account.id for account in opened]

    def writer(number: int) -> int:
        random = Random(str(number))
        done = 0
        while goes_on(number, done, end):
            pair = random.sample(ids, 2)
            while True:
                payer, payee = map(app.repository.get, pair)
                payer.book(-5)
                payee.book(5)
                try:
                    app.save(payer, payee)
                    break
                except IntegrityError:
                    continue
            done += 1
        return done

    with ThreadPoolExecutor(WRITERS) as threads:
        end = 0.0
        list(threads.map(writer, range(-WRITERS, 0)))
        begun = time.monotonic()
        used = time.process_time()
        end = begun + seconds
        found = figures(sum(threads.map(writer, range(WRITERS))), begun, used)
    assert sum(app.repository.get(id).balance for id in ids) == ACCOUNTS * OPENING_BALANCE
    app.close()
    return found


def main(side: str, seconds: str, place: str) -> None:
    found = peer_transfers(float(seconds), place) if side == "peer" else uvloop.run(transfers(float(seconds), place))
    print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:4])
