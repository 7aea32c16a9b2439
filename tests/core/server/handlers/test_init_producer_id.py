"""InitProducerId on the wire: ids for idempotent producers, and for the transactions of an id."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from tests.core.server.handlers.conftest import Held
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_name, new_topic
from tests.support.wire.transactional_producer import Producer


def ask(wire: Wire, version: int = 5, **more: Any) -> InitProducerIdResponse:
    """Asks again while the oracle loads its ids."""
    for _ in range(100):
        request = InitProducerIdRequest(**{"transactional_id": None, "transaction_timeout_ms": 60_000, **more})
        answer = wire.call(request, InitProducerIdResponse, version)
        if answer.error_code != ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            break
    return answer


@pytest.mark.parametrize("version", range(6))
def test_each_producer_gets_its_own_id(wire: Wire, version: int) -> None:
    answers = [ask(wire, version) for _ in range(3)]
    assert [(answer.error_code, answer.producer_epoch) for answer in answers] == [(0, 0)] * 3
    assert len({answer.producer_id for answer in answers}) == 3
    assert min(answer.producer_id for answer in answers) >= 0


@pytest.mark.parametrize("timeout_ms", [0, -1])
def test_without_transactions_their_timeout_does_not_matter(wire: Wire, timeout_ms: int) -> None:
    assert ask(wire, transaction_timeout_ms=timeout_ms).error_code == 0


def test_an_earlier_id_is_not_looked_at(wire: Wire) -> None:
    answer = ask(wire, producer_id=5, producer_epoch=5)
    assert (answer.error_code, answer.producer_epoch) == (0, 0)


@pytest.mark.parametrize(
    "wrong", [{"producer_id": 5}, {"producer_epoch": 5}, {"producer_id": -2}, {"transactional_id": ""}]
)
def test_an_inconsistent_request_is_invalid(wire: Wire, wrong: dict[str, Any]) -> None:
    answer = ask(wire, **wrong)
    assert (answer.error_code, answer.producer_id, answer.producer_epoch) == (ErrorCode.INVALID_REQUEST, -1, -1)


def test_a_second_producer_fences_the_first(wire: Wire) -> None:
    first, second = (Producer(wire.call, "payments") for _ in range(2))
    first.begin()
    second.begin()
    assert (second.id, second.epoch) == (first.id, first.epoch + 1)
    for version, error in ((3, ErrorCode.INVALID_PRODUCER_EPOCH), (4, ErrorCode.PRODUCER_FENCED)):
        answer = second.init(version, producer_id=first.id, producer_epoch=first.epoch + 7)
        assert (answer.error_code, answer.producer_id, answer.producer_epoch) == (error, -1, -1)


def test_init_aborts_the_ongoing_transaction_first(wire: Wire) -> None:
    topic = new_topic(wire)
    first, second = (Producer(wire.call, new_name()) for _ in range(2))
    second.name = first.name
    first.begin()
    first.add(topic.name)
    assert second.init().error_code == ErrorCode.CONCURRENT_TRANSACTIONS
    second.begin()
    assert second.epoch == first.epoch + 2
    assert first.end().error_code == ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("timeout_ms", [0, -1, 900_001])
def test_a_transaction_timeout_out_of_range_is_rejected(wire: Wire, timeout_ms: int) -> None:
    me = Producer(wire.call, new_name())
    me.ready()
    assert me.init(timeout_ms=timeout_ms).error_code == ErrorCode.INVALID_TRANSACTION_TIMEOUT


def test_ids_are_not_given_twice_across_restarts(tmp_path: Path, oracle: bool) -> None:
    if oracle:
        pytest.skip("restarts a broker of ours")
    ids = []
    for _ in range(2):
        with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
            ids += [ask(wire).producer_id for _ in range(3)]
    assert len(set(ids)) == 6


def test_a_failed_disk_gives_a_retriable_error(held: Held) -> None:
    held.files.break_syncs(OSError(5, "EIO"))
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1)
    answer = held.wire.call(request, InitProducerIdResponse, 5)
    assert answer.error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert ErrorCode.COORDINATOR_LOAD_IN_PROGRESS.retriable
