"""Records of transactions: there and back, and what Kafka wrote before."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.coordinators.transaction.records import parse_key, parse_value, record
from moldau.core.coordinators.transaction.state_machine import TransactionMetadata
from moldau.core.coordinators.transaction.states import TransactionState
from moldau.core.protocol import codec
from moldau.core.protocol.stored.transactions import TransactionLogValue

ids = st.integers(-1, 2**63 - 1)

transactions = st.builds(
    TransactionMetadata,
    producer_id=ids,
    epoch=st.integers(-1, 32767),
    previous_producer_id=ids,
    next_producer_id=ids,
    timeout_ms=st.integers(0, 2**31 - 1),
    state=st.sampled_from([state for state in TransactionState if state is not TransactionState.EMPTY]),
    partitions=st.frozensets(st.tuples(st.sampled_from(["orders", "bills"]), st.integers(0, 9))),
    start_ms=ids,
    update_ms=ids,
    version=st.integers(0, 2),
)


@given(transactions)
def test_a_transaction_round_trips_through_its_record(transaction: TransactionMetadata) -> None:
    stored = record("pay", transaction)
    assert parse_key(stored.key) == "pay"
    assert stored.value is not None
    assert parse_value(stored.value) == transaction


def test_an_expired_id_is_stored_as_a_tombstone() -> None:
    assert record("pay", None).value is None


def test_the_older_form_is_read() -> None:
    old = TransactionLogValue(producer_id=7, producer_epoch=3, transaction_status=0, transaction_partitions=None)
    read = parse_value(b"\0\0" + codec.encoder(TransactionLogValue, 0)(old))
    assert (read.producer_id, read.epoch, read.state, read.version) == (7, 3, TransactionState.EMPTY, 0)


@pytest.mark.parametrize("wrong", [b"", b"\0\2", b"\0\1broken"])
def test_a_malformed_value_raises_corrupt_data(wrong: bytes) -> None:
    with pytest.raises(CorruptData):
        parse_value(wrong)


def test_an_unknown_state_raises_corrupt_data() -> None:
    wrong = TransactionLogValue(producer_id=7, transaction_status=9, transaction_partitions=[])
    with pytest.raises(CorruptData):
        parse_value(b"\0\1" + codec.encoder(TransactionLogValue, 1)(wrong))


def test_keys_of_another_type_are_skipped() -> None:
    assert parse_key(b"\0\5abc") is None
