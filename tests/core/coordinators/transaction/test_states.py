"""The table of states."""

from __future__ import annotations

from moldau.core.coordinators.transaction.states import (
    COMPLETED_BY,
    IDLE_STATES,
    PREPARED,
    TRANSITIONS,
    TransactionState,
)


def test_every_state_is_in_the_table() -> None:
    assert set(TRANSITIONS) == set(TransactionState)


def test_a_prepared_transaction_can_only_complete() -> None:
    for prepared in PREPARED:
        assert TRANSITIONS[prepared] == {COMPLETED_BY[prepared]}
    assert TRANSITIONS[TransactionState.DEAD] == frozenset()


def test_an_idle_state_cannot_prepare_a_commit() -> None:
    assert all(TransactionState.PREPARE_COMMIT not in TRANSITIONS[state] for state in IDLE_STATES)


def test_states_have_their_kafka_names() -> None:
    assert [state.shown for state in TransactionState] == [
        "Empty",
        "Ongoing",
        "PrepareCommit",
        "PrepareAbort",
        "CompleteCommit",
        "CompleteAbort",
        "Dead",
        "PrepareEpochFence",
    ]
