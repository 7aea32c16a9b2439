"""The protocol steps that both transactional producers use."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.producer.transaction_steps import TransactionSteps, add_partitions_error
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.end_txn import EndTxnResponse
from moldau.core.protocol.messages.produce import TopicProduceData


def test_sequence_numbers_wrap_at_two_to_the_31st_per_partition() -> None:
    steps = TransactionSteps("id", 1000)
    steps.advance(("a", 0), 2**31 - 2, 5)
    assert (steps.sequence(("a", 0)), steps.sequence(("a", 1))) == (3, 0)


def test_a_new_epoch_restarts_the_sequence_numbers_and_goes_into_later_requests() -> None:
    steps = TransactionSteps("id", 1000)
    steps.advance(("a", 0), 0, 5)
    steps.start_epoch(EndTxnResponse(producer_id=7, producer_epoch=2))
    request, _, _ = steps.end(commit=True)
    assert (steps.sequence(("a", 0)), request.producer_id, request.producer_epoch) == (0, 7, 2)


@pytest.mark.parametrize(("is_tv2", "versions"), [(False, (9, 3)), (True, (None, None))])
def test_only_transaction_version_2_uses_requests_that_bump_the_epoch(is_tv2: bool, versions: object) -> None:
    steps = TransactionSteps("id", 1000)
    steps.is_tv2 = is_tv2
    assert (steps.produce(TopicProduceData("a"), 1000)[2], steps.end(commit=False)[2]) == versions


@pytest.mark.parametrize(
    ("codes", "expected"),
    [
        ([ErrorCode.NONE, ErrorCode.NONE], ErrorCode.NONE),
        (
            [ErrorCode.OPERATION_NOT_ATTEMPTED, ErrorCode.TOPIC_AUTHORIZATION_FAILED],
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ),
        ([ErrorCode.OPERATION_NOT_ATTEMPTED], ErrorCode.OPERATION_NOT_ATTEMPTED),
    ],
)
def test_adding_partitions_reports_the_partition_that_failed(codes: list[ErrorCode], expected: ErrorCode) -> None:
    topics = [SimpleNamespace(results_by_partition=[SimpleNamespace(partition_error_code=code)]) for code in codes]
    response: Any = SimpleNamespace(results_by_topic_v3_and_below=topics)
    assert add_partitions_error(response) == expected
