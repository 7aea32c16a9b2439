"""Requests that come while the markers of the last transaction may still be on their way."""

from __future__ import annotations

from tests.conformance.asking import Ask, scenario
from tests.conformance.transacting import producer, read, show


@scenario
def txn2_abort_nothing_in_haste(ask: Ask) -> None:
    """By KIP-890 a producer gives up a transaction without records right after the last one has ended."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    for commit in (True, False):
        me.produce(topic, b"a", version=12)
        me.end(commit=commit, version=5)
        me.end(commit=False, version=5)
        me.at_rest()
        show(ask, me)


@scenario
def txn2_commit_nothing_in_haste(ask: Ask) -> None:
    """By KIP-890 nothing cannot be committed right after the last transaction has ended either."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    me.produce(topic, b"a", version=12)
    me.end(version=5)
    me.end(version=5)


@scenario
def txn2_in_a_row(ask: Ask) -> None:
    """Transactions by KIP-890 without a pause between them, of which every other one commits."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    for number in range(6):
        me.produce(topic, b"%d" % number, version=12)
        me.end(commit=number % 2 == 0, version=5)
    me.at_rest()
    read(ask, topic)


@scenario
def txn2_end_contradicted_in_haste(ask: Ask) -> None:
    """An end by KIP-890 whose answer was lost, and the other end, asked for at once in the old epoch."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    for commit in (True, False):
        me.produce(topic, b"a", version=12)
        before = me.epoch
        me.end(commit=commit, version=5)
        me.epoch = before
        me.end(commit=not commit, version=5)
        me.epoch = before
        me.end(commit=commit, version=5)


@scenario
def txn_end_twice_in_haste(ask: Ask) -> None:
    """By the older protocol: the same end again at once, and the other one."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    for commit in (True, False):
        me.add(topic.name)
        me.end(commit=commit)
        me.end(commit=not commit)
        me.end(commit=commit)


@scenario
def txn_add_in_haste(ask: Ask) -> None:
    """By the older protocol: the next partition and the next group right after an end."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    me.group_ready(ask.name("group"))
    me.add(topic.name)
    me.end()
    me.add(topic.name)
    me.end(commit=False)
    me.add_group(ask.name("group"))
    show(ask, me)


@scenario
def txn2_offsets_in_haste(ask: Ask) -> None:
    """By KIP-890 positions of a group begin the next transaction right after the last one has ended."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    me.group_ready(ask.name("group"))
    me.produce(topic, b"a", version=12)
    me.end(version=5)
    me.commit_offset(ask.name("group"), topic.name, 1, version=5)
    show(ask, me)


@scenario
def txn_id_in_haste(ask: Ask) -> None:
    """Beginning again right after an end: without a producer id, with one's own, and with another's."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    for who in ("nobody", "itself", "another"):
        me.produce(topic, b"a", version=12)
        me.end(version=5)
        own = {"producer_id": me.id, "producer_epoch": me.epoch}
        me.init(**{"nobody": {}, "itself": own, "another": {**own, "producer_id": me.id + 500_000}}[who])
