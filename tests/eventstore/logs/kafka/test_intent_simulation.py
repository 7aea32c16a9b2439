"""The writer for Apache Kafka keeps its promises under seeded faults, and the simulation catches planted bugs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.eventstore.logs.kafka.intent_writer import IntentWriter
from moldau.eventstore.logs.kafka.planning import Plan, plan_group
from moldau.eventstore.logs.log import EventPage
from tests.support.simulation.kafka_store import Scenario, UncheckedWriter, Violation, simulate
from tests.support.simulation.kafka_transactions import FencingModelTransactions, ModelSource, ModelTransactions

QUEUED = Scenario()
UNQUEUED = Scenario(transactions=ModelTransactions)  # as if every process ignored its turn
FENCED = Scenario(UncheckedWriter, FencingModelTransactions)
SKEWED = replace(UNQUEUED, processes=2, callers=1, streams="ab", fault_rate=0.005)  # each in its own partition
PROTOCOLS = {"queued": QUEUED, "unqueued": UNQUEUED, "fenced": FENCED}


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [2, pytest.param(100, marks=pytest.mark.prove)])
@pytest.mark.parametrize("scenario", [*PROTOCOLS.values(), SKEWED], ids=[*PROTOCOLS, "skewed"])
def test_the_invariants_hold_under_faults(scenario: Scenario, seeds: int) -> None:
    assert sum(sum(simulate(scenario, seed).successes()) for seed in range(seeds)) > seeds


def shares_under_contention(scenario: Scenario) -> list[int]:
    return simulate(replace(scenario, processes=4, streams="abcdefghijklmnopqrstuvwxyz", fault_rate=0), 0).successes()


@pytest.mark.slow
def test_taking_turns_gives_every_process_its_share() -> None:
    shares = shares_under_contention(QUEUED)
    assert min(shares) > max(shares) / 2


@pytest.mark.prove
def test_without_turns_processes_abort_each_other() -> None:
    queued, unqueued, fenced = (min(shares_under_contention(scenario)) for scenario in (QUEUED, UNQUEUED, FENCED))
    assert queued > max(unqueued, fenced)


class ReadsAreNotChecked(IntentWriter):
    async def _verify_unchanged(self, plan: Plan) -> None:
        pass


class ChecksBeforeWriting(ReadsAreNotChecked):
    async def _produce(self, plan: Plan) -> None:
        await IntentWriter._verify_unchanged(self, plan)
        await super()._produce(plan)


class AcknowledgesBeforeCommit(IntentWriter):
    async def _commit(self, plan: Plan) -> None:
        for request, ends in plan.accepted.items():
            self._settle(request, ends)
        await super()._commit(plan)


class ForgetsWhatItSent(IntentWriter):
    async def _plan(self) -> Plan:
        for request in self._waiting:
            request.sent = None
        return await super()._plan()


class IgnoresItsOwnGroup(IntentWriter):
    async def _plan(self) -> Plan:
        plan = await super()._plan()
        for request in self._group:
            if request in self._waiting and request not in plan.accepted:
                alone = plan_group([request], self._streams.index, self._streams.partition_of)
                for partition, writes in alone.batches.items():
                    plan.batches.setdefault(partition, []).extend(writes)
                    plan.positions.setdefault(partition, alone.positions[partition])
        return plan


class StopsAtTheStableOffset(ModelSource):
    async def fetch(self, partition: int, offset: int) -> EventPage:
        page = await super().fetch(partition, offset)
        return page._replace(end_offset=page.next_offset)


BUGS = {
    "acknowledges early": (replace(QUEUED, writer=AcknowledgesBeforeCommit), "lost write|stale"),
    "offsets are not compared": (replace(UNQUEUED, writer=UncheckedWriter), "versions"),
    "reads are not checked": (replace(SKEWED, writer=ReadsAreNotChecked), "write skew"),
    "checks before writing": (replace(SKEWED, writer=ChecksBeforeWriting), "write skew"),
    "forgets what it sent": (replace(QUEUED, writer=ForgetsWhatItSent), "false conflict"),
    "ignores its own group": (replace(QUEUED, writer=IgnoresItsOwnGroup), "versions|false"),
    "stops at the LSO": (replace(UNQUEUED, source=StopsAtTheStableOffset), "stale|skew|false"),
}


@pytest.mark.prove
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_caught(bug: str) -> None:
    scenario, violation = BUGS[bug]

    def search() -> None:
        for seed in range(300):
            simulate(scenario, seed)

    with pytest.raises(Violation, match=violation):
        search()
