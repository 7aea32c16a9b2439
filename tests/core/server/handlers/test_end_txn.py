"""EndTxn on the wire: what readers see then, and with what the producer goes on."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch_one, new_name, new_topic
from tests.support.wire.transactional_producer import Producer, errors

COMMITTED = 1


def seen(wire: Wire, topic: Topic) -> tuple[int, int, int]:
    """What read_committed readers get: records and markers, aborted transactions, last stable offset."""
    part = fetch_one(wire, topic, isolation_level=COMMITTED)
    records = list(batches.read(bytes(part.records or b"")))
    return len(records), len(part.aborted_transactions or ()), part.last_stable_offset


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("version", [0, 4, 5])
def test_a_transaction_ends_with_its_commit_or_abort_marker(wire: Wire, version: int, *, commit: bool) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    before = me.id, me.epoch
    if version < 5:
        assert errors(me.add(topic.name)) == [0]
    assert me.produce(topic, b"a", b"b", version=11 if version < 5 else 12).error_code == 0
    assert seen(wire, topic) == (0, 0, 0)
    assert me.end(commit=commit, version=version).error_code == 0
    assert (me.id, me.epoch) == (before if version < 5 else (before[0], before[1] + 1))
    me.at_rest()
    assert seen(wire, topic) == (3, 0 if commit else 1, 3)
    assert me.describe().transaction_state == ("CompleteCommit" if commit else "CompleteAbort")


@pytest.mark.parametrize("version", range(5))
def test_ending_without_an_open_transaction_is_rejected(wire: Wire, version: int) -> None:
    me = Producer(wire.call, new_name())
    me.begin()
    assert me.end(version=version).error_code == ErrorCode.INVALID_TXN_STATE
    me.epoch += 1
    fenced = ErrorCode.PRODUCER_FENCED if version >= 2 else ErrorCode.INVALID_PRODUCER_EPOCH
    assert me.end(version=version).error_code == fenced
