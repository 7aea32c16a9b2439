"""AddPartitionsToTxn and AddOffsetsToTxn: what comes into a transaction."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from tests.conformance.asking import Ask, scenario
from tests.conformance.transacting import producer, show
from tests.support.wire.transactional_producer import Producer


def several(me: Producer, topics: dict[str, list[int]], *, verify: bool) -> AddPartitionsToTxnTransaction:
    added = [AddPartitionsToTxnTopic(name, indexes) for name, indexes in topics.items()]
    return AddPartitionsToTxnTransaction(me.name, me.id, me.epoch, verify, added)


def add_several(ask: Ask, *transactions: AddPartitionsToTxnTransaction, version: int = 5) -> Any:
    return ask.call(AddPartitionsToTxnRequest(list(transactions)), AddPartitionsToTxnResponse, version)


@scenario
def txn_add(ask: Ask) -> None:
    """The first partition opens a transaction, in every version of a client's."""
    topic = ask.topic(2)
    for version in range(4):
        me = producer(ask, f"v{version}")
        me.add(topic.name, 0, 1, version=version)
        show(ask, me)


@scenario
def txn_add_more(ask: Ask) -> None:
    """Partitions come in one after the other; those that are in already are taken again."""
    one = ask.topic(2, "one")
    two = ask.topic(1, "two")
    me = producer(ask)
    me.add(one.name, 1)
    me.add(one.name, 1)
    me.add(two.name)
    me.add(one.name, 0, 1)
    show(ask, me)


@scenario
def txn_add_what_is_not_there(ask: Ask) -> None:
    """Where one partition is not there none is added, and the others are OPERATION_NOT_ATTEMPTED."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name, 0, 5)
    me.add(ask.name("nowhere"), 0)
    me.add(topic.name, -1)
    show(ask, me)


@scenario
def txn_add_nothing(ask: Ask) -> None:
    """A request without partitions."""
    me = producer(ask)
    request = AddPartitionsToTxnRequest(
        v3_and_below_transactional_id=me.name, v3_and_below_producer_id=me.id, v3_and_below_producer_epoch=me.epoch
    )
    ask.call(request, AddPartitionsToTxnResponse, 3)
    show(ask, me)


@scenario
def txn_add_in_another_epoch(ask: Ask) -> None:
    """An older epoch and a newer one are fenced, in each version's words."""
    topic = ask.topic()
    me = producer(ask)
    me.init()
    for epoch in (me.epoch - 1, me.epoch + 1):
        me.epoch = epoch
        for version in (0, 1, 2, 3):
            me.add(topic.name, version=version)


@scenario
def txn_add_by_a_stranger(ask: Ask) -> None:
    """A producer id that is not the transactional id's, a transactional id that nobody knows, and an empty one."""
    topic = ask.topic()
    me = producer(ask)
    me.id += 500_000
    me.add(topic.name)
    for name in (ask.name("unknown"), ""):
        me.name = name
        me.add(topic.name)


@scenario
def txn_add_after_an_end(ask: Ask) -> None:
    """The next transaction of the older protocol goes on with the same id and epoch."""
    topic = ask.topic(2)
    me = producer(ask)
    for index in range(2):
        me.add(topic.name, index)
        me.end()
        me.at_rest()
        show(ask, me)


@scenario
def txn_add_internal_topic(ask: Ask) -> None:
    """A partition of the groups' topic comes in by its name, too."""
    me = producer(ask)
    me.group_ready(ask.name("group"))
    me.add("__consumer_offsets")
    show(ask, me)


@scenario
def txn_add_several_transactions(ask: Ask) -> None:
    """Partitions of several transactions, as a broker adds them: each is answered by itself."""
    topic = ask.topic()
    one = producer(ask, "one")
    two = producer(ask, "two")
    two.epoch += 1
    for version in (4, 5):
        add_several(
            ask,
            several(one, {topic.name: [0]}, verify=False),
            several(two, {topic.name: [0]}, verify=False),
            version=version,
        )
    show(ask, one)
    show(ask, two)


@scenario
def txn_verify(ask: Ask) -> None:
    """Whether partitions are in a transaction: those that are not are TRANSACTION_ABORTABLE."""
    topic = ask.topic(2)
    me = producer(ask)
    me.add(topic.name, 0)
    for version in (4, 5):
        add_several(ask, several(me, {topic.name: [0, 1]}, verify=True), version=version)
    show(ask, me)


@scenario
def txn_verify_without_a_transaction(ask: Ask) -> None:
    """Whether a partition is in a transaction that was never opened, or has ended."""
    topic = ask.topic()
    me = producer(ask)
    add_several(ask, several(me, {topic.name: [0]}, verify=True))
    me.add(topic.name)
    me.end()
    me.at_rest()
    add_several(ask, several(me, {topic.name: [0]}, verify=True))


@scenario
def txn_verify_for_a_stranger(ask: Ask) -> None:
    """Verification for another epoch, another producer id and an unknown transactional id."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.epoch += 1
    add_several(ask, several(me, {topic.name: [0]}, verify=True))
    me.id += 500_000
    add_several(ask, several(me, {topic.name: [0]}, verify=True))
    me.name = ask.name("unknown")
    add_several(ask, several(me, {topic.name: [0]}, verify=True))


@scenario
def txn_add_group(ask: Ask) -> None:
    """A group's partition of `__consumer_offsets` comes into the transaction, in every version."""
    for version in range(5):
        me = producer(ask, f"v{version}")
        me.add_group("readers", version=version)
        show(ask, me)


@scenario
def txn_add_group_refused(ask: Ask) -> None:
    """A group for another epoch, another producer id, an unknown transactional id; and a group without a name."""
    me = producer(ask)
    me.add_group("")
    me.epoch += 1
    for version in (1, 2):
        me.add_group("readers", version=version)
    me.id += 500_000
    me.add_group("readers")
    me.name = ask.name("unknown")
    me.add_group("readers")
