"""Two simulated clusters and a mirror keep their invariants under faults, and planted bugs are detected."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from moldau.client.mirrors.status import MirrorStatus
from moldau.core.log.producer_state.state_manager import ProducerStateManager
from moldau.core.protocol.messages.fetch import FetchPartition
from moldau.core.protocol.mirrors import SEALED
from moldau.core.replication.fetcher.mirrored_partition import MirroredPartition
from tests.conftest import Result
from tests.support.simulation.seeds import Seeds
from tests.support.virtual_cluster.clients import Broken
from tests.support.virtual_cluster.mirror_simulation import run

SEEDS = Seeds("mirror_seeds", test=6, prove=5_000, piece=50)
BUG_SEEDS = 80  # each planted bug shows within this many seeds
SEEN: Counter[str] = Counter()


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_mirror_invariants_hold_on_random_schedules(first: int, result: Result) -> None:
    SEEDS.run(first, lambda seed: SEEN.update(run(seed)), lambda **figures: result(**figures, **SEEN))


def _ignore_divergence(self: MirroredPartition, bytes_max: int) -> FetchPartition:
    self._is_compared = True
    return FetchPartition(self.index, self.leader_epoch, self.log.end_offset, -1, -1, bytes_max)


def _skip_deleted_records(self: MirroredPartition, start: int, _end: int) -> bool:
    self._restart_at(start)
    return True


BUGS: dict[str, tuple[type, str, Callable[..., object], str]] = {
    "ignore divergence": (MirroredPartition, "ask", _ignore_divergence, "continue its history|does not catch up"),
    "skip deleted records": (MirroredPartition, "out_of_range", _skip_deleted_records, "has skipped"),
    "stop at any error": (
        MirroredPartition,
        "note_error",
        lambda self, why, _code=None: why and self.stop(why),
        "without a cause",
    ),
    "abort nothing": (MirroredPartition, "seal", lambda self: setattr(self, "state", SEALED), "transaction is open"),
    "keep producers": (ProducerStateManager, "enter_epoch", lambda *_: None, "refuses batch|is lost|missing"),
    "promote early": (MirrorStatus, "missing", lambda *_: [], "has lost records|does not end"),
}


@pytest.mark.prove
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_detected(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    owner, method, replacement, symptom = BUGS[bug]
    monkeypatch.setattr(owner, method, replacement)
    with pytest.raises(Broken, match=symptom):
        list(map(run, range(BUG_SEEDS)))
