"""DescribeTransactions, ListTransactions and WriteTxnMarkers: what administrators see and do."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from moldau.core.protocol.messages.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from tests.conformance.asking import Ask, scenario
from tests.conformance.transacting import marker, position, producer, read, show


def listed(ask: Ask, version: int = 2, **filters: Any) -> Any:
    return ask.call(ListTransactionsRequest(**filters), ListTransactionsResponse, version)


@scenario
def txn_describe_unknown(ask: Ask) -> None:
    """Transactional ids that nobody knows, an empty one, and one that is asked for twice."""
    me = producer(ask)
    names = [ask.name("unknown"), "", me.name, me.name]
    ask.call(DescribeTransactionsRequest(names), DescribeTransactionsResponse, 0)
    ask.call(DescribeTransactionsRequest([]), DescribeTransactionsResponse, 0)


@scenario
def txn_describe_states(ask: Ask) -> None:
    """The states of a transaction from its beginning to its end."""
    topic = ask.topic()
    me = producer(ask)
    show(ask, me)
    me.add(topic.name)
    show(ask, me)
    me.end()
    me.at_rest()
    show(ask, me)


@scenario
def txn_list_by_state(ask: Ask) -> None:
    """Transactions in some states; states that there are not are named."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    mine = {"producer_id_filters": [me.id]}
    listed(ask, state_filters=["Ongoing"], **mine)
    listed(ask, state_filters=["Empty", "CompleteCommit"], **mine)
    listed(ask, state_filters=["ongoing", "nonsense"], **mine)
    listed(ask, state_filters=["Dead", "PrepareEpochFence", "PrepareCommit"], **mine)


@scenario
def txn_list_by_producer(ask: Ask) -> None:
    """Transactions of some producers, in every version."""
    one = producer(ask, "one")
    two = producer(ask, "two")
    for version in range(3):
        listed(ask, version, producer_id_filters=[one.id, two.id, 1 << 50])
    listed(ask, producer_id_filters=[-1])


@scenario
def txn_list_by_duration(ask: Ask) -> None:
    """Transactions that run for longer than a time; those at rest never do."""
    topic = ask.topic()
    resting = producer(ask, "resting")
    busy = producer(ask, "busy")
    busy.add(topic.name)
    both = [resting.id, busy.id]
    listed(ask, duration_filter=3_600_000, producer_id_filters=both)
    listed(ask, duration_filter=-1, producer_id_filters=both)
    listed(ask, duration_filter=-5, producer_id_filters=both)


@scenario
def txn_list_by_pattern(ask: Ask) -> None:
    """Transactional ids that a regular expression matches as a whole."""
    me = producer(ask, "one")
    producer(ask, "two")
    for pattern in (ask.name(".*"), ask.name("on"), ask.name("(one|two|three)"), me.name, ""):
        listed(ask, transactional_id_pattern=pattern, producer_id_filters=[me.id])


@scenario
def txn_list_by_a_broken_pattern(ask: Ask) -> None:
    """What is no regular expression is refused."""
    producer(ask)
    listed(ask, transactional_id_pattern="(ab")


@scenario
def txn_marker_ends_it(ask: Ask) -> None:
    """An administrator's marker ends a transaction in its partition; its coordinator does not know."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.produce(topic)
    marker(ask, me, {topic.name: [0]})
    read(ask, topic)
    show(ask, me)
    me.end()
    me.at_rest()
    read(ask, topic)


@scenario
def txn_marker_for_what_is_not_there(ask: Ask) -> None:
    """Markers for partitions and topics that are not there are refused one by one."""
    topic = ask.topic()
    me = producer(ask)
    marker(ask, me, {topic.name: [0, 9], ask.name("nowhere"): [0]})


@scenario
def txn_marker_in_another_epoch(ask: Ask) -> None:
    """A marker in an older epoch than the transaction's is refused; one in a newer epoch ends it."""
    topic = ask.topic()
    me = producer(ask)
    me.init()
    me.add(topic.name)
    me.produce(topic)
    me.epoch -= 1
    marker(ask, me, {topic.name: [0]})
    me.epoch += 3
    marker(ask, me, {topic.name: [0]}, commit=True)
    read(ask, topic)


@scenario
def txn_marker_of_an_older_coordinator(ask: Ask) -> None:
    """A marker of a coordinator whose epoch is behind is refused."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.produce(topic)
    for coordinator in (5, 4, -1, 5):
        marker(ask, me, {topic.name: [0]}, coordinator=coordinator)
    read(ask, topic)


@scenario
def txn_marker_without_a_transaction(ask: Ask) -> None:
    """A marker for a producer that has no transaction in the partition, or was never there."""
    topic = ask.topic()
    me = producer(ask)
    marker(ask, me, {topic.name: [0]})
    marker(ask, me, {topic.name: [0]}, commit=True)
    read(ask, topic)
    me.produce(topic, version=12)
    read(ask, topic)


@scenario
def txn_marker_with_a_version(ask: Ask) -> None:
    """A marker that says it is KIP-890's must have a newer epoch than its transaction."""
    topic = ask.topic()
    me = producer(ask)
    me.produce(topic, version=12)
    marker(ask, me, {topic.name: [0]}, version=2, transaction=2)
    read(ask, topic)
    me.epoch += 1
    marker(ask, me, {topic.name: [0]}, version=2, transaction=2)
    marker(ask, me, {topic.name: [0]}, version=2, transaction=2)
    read(ask, topic)


@scenario
def txn_marker_for_positions(ask: Ask) -> None:
    """A marker in the groups' topic makes the positions of its transaction count."""
    topic = ask.topic()
    me = producer(ask)
    group = ask.name("group")
    me.group_ready(group)
    me.add_group(group)
    me.commit_offset(group, topic.name, 5)
    marker(ask, me, {"__consumer_offsets": [0, 1, 2]}, commit=True)
    position(ask, group, topic, stable=True)
