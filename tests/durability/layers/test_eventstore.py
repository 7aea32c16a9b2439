"""kill -9 of broker and writers under load: acknowledged events stay, versions are there once, the view agrees."""

from __future__ import annotations

import asyncio
import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from sqlalchemy import create_engine, select

from moldau.eventstore import Recorded, Store
from tests.conftest import Result
from tests.support.apps.account_views import BALANCES, balances
from tests.support.apps.accounts import EVENTS, Deposited
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.scale import amount
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


@pytest.mark.essential
@pytest.mark.timeout(7200)
def test_acknowledged_events_survive_kill_9(tmp_path: Path, result: Result) -> None:
    rounds = amount("event_kills", test=2, prove=200)
    seed = random.randrange(1 << 32)
    dice = random.Random(seed)
    journal = tmp_path / "journal"
    database = tmp_path / "view.db"
    journal.touch()
    with MoldauBroker(tmp_path / "broker") as broker:
        starts = 0

        def start() -> subprocess.Popen[bytes]:
            nonlocal starts
            starts += 1
            program = [sys.executable, "-m", "tests.support.workloads.event_writers", broker.bootstrap]
            return subprocess.Popen([*program, str(journal), str(database), f"run{starts}"], cwd=ROOT)

        writers = start()
        try:
            for number in range(rounds):
                size = journal.stat().st_size
                wait_until(
                    lambda before=size: journal.stat().st_size > before, "something is acknowledged", timeout_s=120
                )
                time.sleep(dice.uniform(0, 0.3))
                if number == 0 or (number > 1 and dice.random() < 0.5):  # two rounds kill one of each
                    writers.kill()
                    writers.wait()
                    writers = start()
                else:
                    broker.kill()
                    broker.start()
        finally:
            writers.kill()
            writers.wait()
        broker.kill()
        broker.start()
        events = asyncio.run(finish(broker.bootstrap, database))
    acknowledged = [line.split() for line in journal.read_text().splitlines()]
    problems = broken(acknowledged, events) + view_problems(database, events)
    result(rounds=rounds, events=len(events), acknowledged=len(acknowledged), problems=len(problems))
    assert problems == [], f"seed {seed}"


async def finish(address: str, database: Path) -> list[Recorded]:
    """All events, once the view has them too."""
    async with Store("accounts", EVENTS, bootstrap_servers=address) as store:
        await BALANCES.run(store, f"sqlite:///{database}", once=True)
        return [recorded async for recorded in store.read_all()]


def broken(acknowledged: list[list[str]], events: list[Recorded]) -> list[str]:
    """Promises that the topic does not keep."""
    streams: dict[str, list[Recorded]] = defaultdict(list)
    for recorded in events:
        streams[recorded.stream].append(recorded)
    problems = [
        f"{stream} has the versions {versions[:50]}"
        for stream, found in streams.items()
        if (versions := [each.version for each in found]) != list(range(1, len(found) + 1))
    ]
    problems += [
        f"{id} is there {n} times" for id, n in Counter(each.id for each in events).items() if n > 1 and id != "open"
    ]
    stored = {(each.stream, str(each.version), each.id) for each in events}
    return problems + [f"lost: {line}" for line in acknowledged if tuple(line) not in stored]


def view_problems(database: Path, events: list[Recorded]) -> list[str]:
    deposits = Counter(each.stream for each in events if isinstance(each.event, Deposited))
    engine = create_engine(f"sqlite:///{database}")
    with engine.connect() as connection:
        shown = {row.account: row.balance for row in connection.execute(select(balances))}
    engine.dispose()
    return [
        f"{stream}: {shown.get(stream)} in the view, {n} events"
        for stream, n in deposits.items()
        if shown.get(stream) != n
    ]
