"""Clusters that grow, shrink, fill and lose nodes with the balancer on; and bugs that must not get through."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from moldau.core.metadata.image.metadata_image import PartitionImage
from moldau.core.metadata.partitions import partition_reassignment
from moldau.core.placement import planner
from moldau.core.protocol.stored.metadata import ReplicaDeparture
from moldau.core.services.balancer.moves import Moves
from moldau.core.services.balancer.survey import Survey
from tests.conftest import Result
from tests.support.simulation.seeds import Seeds
from tests.support.virtual_cluster.balancer_simulation import run
from tests.support.virtual_cluster.clients import Broken

pytestmark = pytest.mark.slow

SEEDS = Seeds("balancer_seeds", test=1, prove=5_000, piece=25)
BUG_SEEDS = 60  # each bug shows within this many
EVENTS = {
    "grown",
    "shrunk",
    "filled",
    "killed",
    "split",
    "maintained",
    "reassigned",
    "controller lost during moves",
    "evacuation",
    "factor",
    "racks",
    "disk",
    "topic_count",
    "bytes",
    "traffic",
    "count",
    "leaders",
    "done",
    "cancelled",
    "at the limit",
    "single replica moved",
    "even",
    "acknowledged",
}


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("first", SEEDS.pieces())
def test_the_balancer_comes_to_rest_within_its_rules_and_loses_no_record(first: int, result: Result) -> None:
    SEEDS.run(first, run, result)


@pytest.mark.prove
def test_the_schedules_contain_every_disturbance_and_every_kind_of_move() -> None:
    seen: Counter[str] = Counter()
    for seed in range(BUG_SEEDS):
        seen += run(seed)
        if seen.keys() >= EVENTS:
            return
    pytest.fail(f"never happened: {EVENTS - seen.keys()}")


def _never_pause(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Survey, "pause", lambda _self: None)


def _ignore_the_limits(patch: pytest.MonkeyPatch) -> None:
    start = Moves.start
    patch.setattr(Moves, "start", lambda self, config: start(self, replace(config, moves_max=99, broker_moves_max=99)))


def _remember_only_the_latest_move(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(partition_reassignment, "ReplicaDeparture", lambda id, _ms: ReplicaDeparture(id, 0))


def _ignore_bytes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(planner, "even_out_load", lambda _layout: None)


def _ignore_full_disks(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(planner, "relieve_disks", lambda _layout: [])


def _count_new_replicas_for_min_isr(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PartitionImage, "min_isr_cap", property(lambda self: len(self.replicas)))


@pytest.mark.prove
@pytest.mark.parametrize(
    ("plant", "rule"),
    [
        (_never_pause, "started during"),
        (_ignore_the_limits, "too many moves"),
        (_remember_only_the_latest_move, "moves back"),
        (_ignore_bytes, "the bytes are uneven"),
        (_ignore_full_disks, "a disk is above the limit"),
        (_count_new_replicas_for_min_isr, "single replica .* was rejected"),
    ],
)
def test_a_planted_bug_breaks_its_rule(
    plant: Callable[[pytest.MonkeyPatch], None], rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(Broken, match=rule):  # noqa: PT012
        for seed in range(BUG_SEEDS):
            run(seed)
