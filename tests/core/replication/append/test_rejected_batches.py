"""A producer's second batch is not taken while its first, which was refused, has still to come."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.options import parse
from moldau.core.log.config import LogConfig
from moldau.core.log.producer_state.state_manager import SEQUENCE_MASK, ProducerStateManager
from moldau.core.protocol.batch import ProducerSequence, Record, build_batch
from moldau.core.replication.append.rejected_batches import ENTRIES_MAX, RETENTION_MS, RejectedBatches
from tests.support.log.log_rig import LogRig

NONE = None
REFUSED = ErrorCode.NOT_ENOUGH_REPLICAS


def batch(sequence: int, producer_id: int = 7, epoch: int = 0) -> bytes:
    return build_batch(
        [Record(offset=0, timestamp=0, key=None, value=b"v")], producer=ProducerSequence(producer_id, epoch, sequence)
    )


def refused(
    *sequences: int, code: ErrorCode = ErrorCode.NOT_ENOUGH_REPLICAS, known: ProducerStateManager | None = None
) -> RejectedBatches:
    batches = RejectedBatches()
    for sequence in sequences:
        batches.note("t", 0, batch(sequence), code, known)
    return batches


def verdict(batches: RejectedBatches, records: bytes, known: ProducerStateManager | None = None) -> ErrorCode | None:
    problem = batches.problem("t", 0, records, ProducerStateManager() if known is None else known)
    return None if problem is None else problem.code


def cause(batches: RejectedBatches, records: bytes, known: ProducerStateManager) -> ErrorCode | None:
    found = batches.cause(records, known)
    return None if found is None else found.code


def known_at(sequence: int) -> ProducerStateManager:
    states = ProducerStateManager()
    states.replay(7, 0, sequence, 0, 0, 0)
    return states


@pytest.mark.parametrize(
    ("first", "later"), [(0, 1), (5, 9), (SEQUENCE_MASK, 0)], ids=["begins", "was forgotten", "begins again"]
)
def test_batches_after_a_rejected_one_are_rejected_until_it_is_resent(first: int, later: int) -> None:
    batches = refused(first, later)
    assert verdict(batches, batch(later)) == REFUSED
    assert verdict(batches, batch(first)) is NONE
    assert verdict(batches, batch(later)) is NONE  # from here on the log sees to the order
    assert not batches


@pytest.mark.parametrize("other", [batch(1, producer_id=8), batch(1, epoch=1), batch(0)[:40]])
def test_a_rejected_batch_does_not_hold_back_other_producers_or_epochs(other: bytes) -> None:
    assert verdict(refused(0), other) is NONE


def test_the_log_decides_on_producers_that_it_knows() -> None:
    assert not refused(1, known=known_at(0))
    assert verdict(refused(0), batch(1), known_at(0)) is NONE


@pytest.mark.parametrize("missing", [5, SEQUENCE_MASK], ids=["in between", "before sequences begin again"])
def test_an_out_of_order_batch_gets_the_error_of_the_missing_one(missing: int) -> None:
    known = known_at(missing - 1)
    second, third, fourth = ((missing + n) & SEQUENCE_MASK for n in (1, 2, 3))
    batches = refused(missing, second, known=known)
    assert cause(batches, batch(third), known) == REFUSED
    known.replay(7, 0, missing, 0, 1, 0)
    assert cause(batches, batch(third), known) == REFUSED, "the second one was refused too"
    known.replay(7, 0, second, 0, 2, 0)
    assert cause(batches, batch(fourth), known) is NONE, "nobody refused the third one"


def test_the_first_batch_of_a_new_epoch_may_be_missing_too() -> None:
    known = known_at(5)
    batches = RejectedBatches()
    batches.note("t", 0, batch(0, epoch=1), ErrorCode.NOT_LEADER_OR_FOLLOWER, known)
    assert cause(batches, batch(1, epoch=1), known) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert cause(batches, batch(7), known) is NONE


def test_an_unrelated_sequence_error_does_not_inherit_the_rejection() -> None:
    known = known_at(5)
    batches = refused(6, known=known)
    assert cause(batches, batch(3), known) is NONE, "an old batch, sent again"
    assert cause(batches, batch(7, producer_id=8), known) is NONE
    assert cause(batches, batch(7), known_at(5)) is NONE, "another partition"
    assert cause(refused(8, known=known), batch(9), known) is NONE, "something else is missing too"
    assert cause(refused(6, 8, known=known_at(5)), batch(9), known) is NONE
    batches.forget(RETENTION_MS)
    assert cause(batches, batch(7), known) is NONE


def test_only_retriable_rejections_of_idempotent_batches_are_remembered() -> None:
    assert not refused(0, code=ErrorCode.INVALID_RECORD)
    batches = RejectedBatches()
    batches.note(
        "t",
        0,
        build_batch([Record(offset=0, timestamp=0, key=None, value=b"v")]),
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        None,
    )
    batches.note("t", 0, None, ErrorCode.NOT_LEADER_OR_FOLLOWER, None)
    assert not batches


@pytest.mark.parametrize("altered", [False, True], ids=["created", "altered"])
@pytest.mark.parametrize(("condition", "expected"), [("none", REFUSED), ("key-version", NONE)])
def test_a_batch_waits_for_a_rejected_one_unless_the_topic_has_an_append_condition(
    condition: str, expected: ErrorCode | None, *, altered: bool
) -> None:
    rig = LogRig()
    if altered:
        rig.log(config=parse(LogConfig, {"moldau.append.condition": "key-version" if condition == "none" else "none"}))
    producers = rig.log(config=parse(LogConfig, {"moldau.append.condition": condition})).producers
    assert verdict(refused(0, known=producers), batch(1), producers) == expected


def test_rejections_expire_and_their_number_is_bounded() -> None:
    batches = refused(0)
    batches.forget(RETENTION_MS - 1)
    assert verdict(batches, batch(1)) == REFUSED
    batches.forget(RETENTION_MS)
    assert verdict(batches, batch(1)) is NONE
    for producer_id in range(ENTRIES_MAX + 5):
        batches.note("t", 0, batch(0, producer_id), REFUSED, None)
    assert len(batches) == ENTRIES_MAX
    assert verdict(batches, batch(1, ENTRIES_MAX)) == REFUSED
