"""States that equal their stored form, but would go on differently."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from enum import Enum
from uuid import UUID, uuid4

import msgspec
import pydantic

from moldau.eventstore import Decider, MemoryLog, ProcessManager, Snapshots, SyncStore
from moldau.eventstore.states.state_codec import difference
from moldau.eventstore.states.state_types import fingerprint


class Paid(msgspec.Struct, tag="paid"):
    amount: int


class Tipped(Paid, tag="paid"):
    tip: int = 0


def test_a_snapshot_of_a_release_that_ignores_a_field_is_not_used():
    log = MemoryLog()
    snapshots = Snapshots("total", int, every=1)
    total = Decider(int, list, lambda total, event: total + sum(msgspec.structs.astuple(event)), snapshots=snapshots)
    with SyncStore("t", [Tipped], log=log) as new:
        new.append("a", [Tipped(10, 5)])
        with SyncStore("t", [Paid], log=log) as old:
            assert old.load(total, "a") == (10, 1)
        assert new.load(total, "a") == (15, 1)


def test_limits_and_factories_of_collections_count():
    assert difference(deque([1], maxlen=3), deque([1]))
    assert difference(defaultdict(lambda: 100), defaultdict(int))
    assert not difference(defaultdict(int), defaultdict(int))


def test_a_repeated_first_step_has_the_same_generated_defaults(caplog):
    class State(msgspec.Struct):
        payment: UUID = msgspec.field(default_factory=uuid4)
        counts: dict[str, int] = msgspec.field(default_factory=Counter)

    manager = ProcessManager("payer", State, retries=1, backoff=0)
    seen = []

    @manager.on(Paid)
    def pay(process, _):
        seen.append(process.state.payment)
        process.send(Decider(int, lambda *_: 1 / 0, max), "b", None)

    with SyncStore("t", [Paid], log=MemoryLog()) as store:
        store.append("a", [Paid(1)])
        store.run(manager.run, once=True)
    assert seen == [seen[0]] * 2
    assert "Counter and comes back as dict" in caplog.text


def test_a_repeated_step_keeps_the_order_of_its_commands():
    orders = [[3, 1, 2], [1, 2, 3]]
    failures = [2]
    manager = ProcessManager("payer", retries=1, backoff=0)

    def decide(amount, _):
        if orders and amount in failures:
            raise OSError
        return [Paid(amount)]

    @manager.on(Paid)
    def pay(process, _):
        for amount in orders.pop():
            process.send(Decider(int, decide, lambda *_: 0), "b", amount)

    with SyncStore("t", [Paid], log=MemoryLog()) as store:
        store.append("a", [Paid(0)])
        store.run(manager.run, once=True)
        assert [each.event.amount for each in store.read("b")] == [1, 2, 3]


def test_renumbered_members_change_a_models_fingerprint():
    models = [pydantic.create_model("State", status=Enum("Status", names)) for names in ("OPEN PAID", "PAID OPEN")]
    assert len(set(map(fingerprint, models))) == 2
