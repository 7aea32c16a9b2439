"""Transactional producers of scenarios: their requests noted, what only waits or prepares unnoted."""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from moldau.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from tests.conformance.asking import Ask, Topic
from tests.support.wire.transactional_producer import Producer, codes

READ_COMMITTED = 1


def producer(ask: Ask, suffix: str = "", *, begun: bool = True, insists: bool = False) -> Producer:
    """A producer with a transactional id of the scenario's; with its producer id unless it has not `begun`.

    One that `insists` tries again after CONCURRENT_TRANSACTIONS, as clients do, and notes the answer that it gets then:
    how long markers take is the broker's own affair.
    """
    made = Producer(partial(_insist, ask) if insists else ask.call, ask.name(suffix), ask.quiet, ask.now)
    if begun:
        made.begin()
    else:
        made.ready()
    return made


def _insist(ask: Ask, request: Any, response: type[Any], version: int) -> Any:
    answer: Any = None

    def answered() -> bool:
        nonlocal answer
        answer = ask.quiet(request, response, version)
        return ErrorCode.CONCURRENT_TRANSACTIONS not in codes(answer)

    ask.until("the markers are written", answered)
    ask.note(f"{type(request).__name__.removesuffix('Request')} v{version}", answer)
    return answer


def show(ask: Ask, one: Producer) -> None:
    """Note what is known of the transaction."""
    one.describe(ask.call)


def read(ask: Ask, topic: Topic, isolation: int = READ_COMMITTED) -> Any:
    """Note what readers see."""
    return ask.fetch(topic, isolation_level=isolation)


def marker(ask: Ask, one: Producer, places: dict[str, list[int]], *, version: int = 1, **how: Any) -> Any:
    """End a transaction as an administrator does; `how`: commit, coordinator, transaction (its version)."""
    topics = [WritableTxnMarkerTopic(name, indexes) for name, indexes in places.items()]
    asked = WritableTxnMarker(
        one.id, one.epoch, how.get("commit", False), topics, how.get("coordinator", 0), how.get("transaction", 0)
    )
    return ask.call(WriteTxnMarkersRequest([asked]), WriteTxnMarkersResponse, version)


def position(ask: Ask, group: str, topic: Topic, *, stable: bool = False, version: int = 9) -> Any:
    """Note a group's position in partition 0."""
    wanted = OffsetFetchRequestGroup(group, topics=[OffsetFetchRequestTopics(topic.name, partition_indexes=[0])])
    return ask.call(OffsetFetchRequest(groups=[wanted], require_stable=stable), OffsetFetchResponse, version)
