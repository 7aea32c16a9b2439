"""Many short schedules of a metadata quorum with faults; and bugs that must not get through them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Any

import pytest

from moldau.core.quorum import quorum_state
from moldau.core.quorum.driver import QuorumDriver
from moldau.core.quorum.leader_state import LeaderState
from moldau.core.quorum.raft import Raft
from moldau.core.quorum.voters import VoterSet
from tests.conftest import Result
from tests.support.simulation.quorum_simulation import Broken, RealDisk, run
from tests.support.simulation.seeds import Seeds

SEEDS = Seeds("quorum_seeds", test=20, prove=200_000, piece=100)
DISK_SEEDS = Seeds("quorum_disk_seeds", test=5, prove=50_000, piece=25)

# Each bug shows within this many seeds, most of them much sooner. The tests begin where they were seen to.
BUG_SEEDS = 600


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    """Thousands of elections are no news."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_the_quorum_keeps_its_guarantees_on_random_schedules(first: int, result: Result) -> None:
    SEEDS.run(first, run, result)


@pytest.mark.slow
@pytest.mark.parametrize("first", DISK_SEEDS.pieces())
def test_the_quorum_keeps_its_guarantees_on_real_logs_with_power_cuts(first: int, result: Result) -> None:
    """Segments, checkpoints and recovery, in files that a loss of power tears."""
    DISK_SEEDS.run(first, partial(run, disks=RealDisk), result)


def _vote_twice(patch: pytest.MonkeyPatch) -> None:
    """A voter does not remember whom it voted for."""
    vote: Any = Raft.vote

    def forgetful(raft: Raft, *asked: Any, **more: Any) -> bool:
        raft.election = raft.election._replace(voted_id=quorum_state.NO_NODE)
        return bool(vote(raft, *asked, **more))

    patch.setattr(Raft, "vote", forgetful)


def _count_what_is_not_synced(patch: pytest.MonkeyPatch) -> None:
    """A leader takes its own records for durable once they are written."""

    def on_written(driver: QuorumDriver) -> None:
        driver.raft.synced(driver.log.written_offset)
        driver.process_ready()

    patch.setattr(QuorumDriver, "on_written", on_written)


def _vote_for_shorter_logs(patch: pytest.MonkeyPatch) -> None:
    vote: Any = Raft.vote

    def generous(raft: Raft, candidate: Any, epoch: int, end: Any, now_ms: int, *, pre_vote: bool) -> bool:
        return bool(vote(raft, candidate, epoch, end._replace(epoch=1 << 30), now_ms, pre_vote=pre_vote))

    patch.setattr(Raft, "vote", generous)


def _commit_for_predecessors(patch: pytest.MonkeyPatch) -> None:
    """A leader counts who has the records of earlier epochs, and commits them by that."""
    begin: Any = LeaderState.__init__

    def early(progress: LeaderState, me: Any, _epoch_start: int, now_ms: int) -> None:
        begin(progress, me, -1, now_ms)

    patch.setattr(LeaderState, "__init__", early)


def _let_the_watermark_go_back(patch: pytest.MonkeyPatch) -> None:
    def agree(progress: LeaderState, voters: VoterSet) -> bool:
        agreed = voters.majority_offset({each.key.id: progress.voter(each.key).end_offset for each in voters.voters})
        moved = agreed > progress.epoch_start and agreed != progress.high_watermark
        if moved:
            progress.high_watermark = agreed
        return moved

    patch.setattr(LeaderState, "update_high_watermark", agree)


@pytest.mark.prove
@pytest.mark.parametrize(
    ("plant", "rule", "first"),
    [
        (_let_the_watermark_go_back, "high watermark went back", 0),
        (_vote_twice, "two leaders", 64),
        (_count_what_is_not_synced, "is not the same everywhere", 45),
        (_vote_for_shorter_logs, "high watermark went back", 334),
        (_commit_for_predecessors, "high watermark went back", 0),
    ],
)
def test_a_planted_bug_breaks_its_rule(
    plant: Callable[[pytest.MonkeyPatch], None], rule: str, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    assert any(rule in _broken(seed) for seed in chain(range(first, BUG_SEEDS), range(first)))


def _broken(seed: int) -> str:
    """Which rule a schedule broke first, or nothing."""
    try:
        run(seed)
    except Broken as error:
        return str(error)
    return ""
