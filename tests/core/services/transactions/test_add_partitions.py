"""Who asks whether a partition is in a transaction asks its coordinator, here or on another broker."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.coordinators.transaction.state_machine import TV2, ProducerIdAndEpoch
from moldau.core.log.producer_state.state_manager import EndTxnMarker, ProducerStateManager
from moldau.core.metadata.image.metadata_image import MetadataImage, PartitionImage, TopicImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
)
from moldau.core.services.transactions.add_partitions import AddPartitionsToTxnManager, ended_since

CALLER = ProducerIdAndEpoch(7, 1)
WHERE = ("orders", 2)


class Own:
    """The coordinator of this broker."""

    def partition_for(self, name: str) -> int:
        return {"mine": 0, "theirs": 1, "nobody's": 2}[name]

    def add(self, *_asked: Any) -> str:
        return "added here"

    def verify(self, *_asked: Any) -> str:
        return "verified here"

    def is_open(self, *_asked: Any) -> bool:
        return False


class Cluster:
    """This is broker 1; broker 2 is the test."""

    def __init__(self, *, alone: bool = False) -> None:
        self.sent: list[tuple[int, AddPartitionsToTxnRequest, Callable[[Any], None]]] = []
        partitions = tuple(PartitionImage(leader, 0, 0, (1, 2), (1, 2)) for leader in (1, 2, -1))
        topic = TopicImage(TRANSACTIONS_TOPIC, bytes(16), partitions)
        image = MetadataImage(topics_by_name={TRANSACTIONS_TOPIC: topic})
        replicas = SimpleNamespace(node_id=1, peers=None if alone else self)
        self.asked = AddPartitionsToTxnManager(cast(Any, Own()), cast(Any, replicas), lambda: image)

    def send(self, broker: int, _purpose: str, request: Any, then: Callable[[Any], None], _timeout_ms: int) -> None:
        self.sent.append((broker, request, then))


@pytest.mark.parametrize(("name", "alone"), [("mine", False), ("theirs", True)])
def test_the_coordinator_of_this_broker_is_asked_directly(name: str, alone: bool) -> None:
    cluster = Cluster(alone=alone)
    assert cast(Any, cluster.asked.add(name, CALLER, frozenset({WHERE}), TV2)) == "added here"
    assert cast(Any, cluster.asked.verify(name, CALLER, frozenset({WHERE}))) == "verified here"
    assert cluster.asked.is_open(name, CALLER, WHERE) is False
    assert not cluster.sent


@pytest.mark.parametrize("verify", [False, True])
def test_another_broker_is_asked_by_a_request(verify: bool) -> None:
    cluster = Cluster()
    places = frozenset({WHERE, ("orders", 0), ("payments", 1)})
    if verify:
        answer: Any = cluster.asked.verify("theirs", CALLER, places)
    else:
        answer = cluster.asked.add("theirs", CALLER, places, TV2)
    assert isinstance(answer, Pending)
    ((broker, request, then),) = cluster.sent
    (asked,) = request.transactions
    assert (broker, asked.transactional_id, asked.producer_id, asked.producer_epoch) == (2, "theirs", 7, 1)
    assert asked.verify_only is verify
    assert [(topic.name, topic.partitions) for topic in asked.topics] == [("orders", [0, 2]), ("payments", [1])]
    parts = [AddPartitionsToTxnPartitionResult(0, 0), AddPartitionsToTxnPartitionResult(2, 120)]
    result = AddPartitionsToTxnResult("theirs", [AddPartitionsToTxnTopicResult("orders", parts)])
    then(AddPartitionsToTxnResponse(results_by_transaction=[result]))
    assert answer.value == {
        ("orders", 0): ErrorCode.NONE,
        WHERE: ErrorCode.TRANSACTION_ABORTABLE,
        ("payments", 1): ErrorCode.COORDINATOR_NOT_AVAILABLE,  # it was not answered
    }
    assert cluster.asked.is_open("theirs", CALLER, WHERE)


@pytest.mark.parametrize(
    ("outcome", "code"),
    [
        (RequestFailure.LOST, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (AddPartitionsToTxnResponse(error_code=31), ErrorCode.CLUSTER_AUTHORIZATION_FAILED),
    ],
)
def test_a_failed_verification_request_maps_to_its_error_code(outcome: Any, code: ErrorCode) -> None:
    cluster = Cluster()
    answer: Any = cluster.asked.verify("nobody's", CALLER, frozenset({WHERE}))
    broker, _, then = cluster.sent.pop()
    assert broker == -1
    then(outcome)
    assert answer.value is code


def test_a_marker_that_came_while_a_batch_waited_is_seen() -> None:
    producers = ProducerStateManager()
    assert not ended_since(producers, CALLER, None)
    producers.replay_txn_begin(producer_id=7, epoch=1, base_offset=10, timestamp=0)
    known = producers.transactions[7]
    assert not ended_since(producers, CALLER, None), "another batch has begun it"
    producers.replay_txn_end(7, 1, EndTxnMarker(11, 5))
    assert ended_since(producers, CALLER, known)
    assert not ended_since(producers, CALLER, producers.transactions[7]), "it was the one before"
    assert not ended_since(producers, ProducerIdAndEpoch(7, 2), known)
