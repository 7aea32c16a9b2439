"""EndTxn: commits and aborts by both protocols, repeated, contradicted and too late."""

from __future__ import annotations

from tests.conformance.asking import STALL_MS, Ask, Topic, scenario, waiting
from tests.conformance.transacting import producer, read, show
from tests.support.wire.transactional_producer import Producer


def written(ask: Ask, me: Producer, *values: bytes) -> Topic:
    """A transaction of the older protocol with a batch in it."""
    topic = ask.topic()
    me.add(topic.name)
    me.produce(topic, *values)
    return topic


@scenario
def txn_commit(ask: Ask) -> None:
    """A commit: its marker stands behind the records, and read_committed readers get both."""
    me = producer(ask)
    topic = written(ask, me, b"a", b"b")
    me.end()
    me.at_rest()
    read(ask, topic)
    ask.offsets(topic, (0, -1), isolation=1)
    show(ask, me)


@scenario
def txn_abort(ask: Ask) -> None:
    """An abort: read_committed readers are told which producer's records do not count."""
    me = producer(ask)
    topic = written(ask, me, b"a", b"b")
    me.end(commit=False)
    me.at_rest()
    read(ask, topic)
    read(ask, topic, 0)
    show(ask, me)


@scenario
def txn_end_nothing(ask: Ask) -> None:
    """An end where no transaction was ever opened is INVALID_TXN_STATE, in every version of the older protocol."""
    me = producer(ask)
    for version in range(5):
        me.end(version=version)
        me.end(commit=False, version=version)


@scenario
def txn_end_twice(ask: Ask) -> None:
    """The same end again is fine, the other one is INVALID_TXN_STATE."""
    topic = ask.topic()
    me = producer(ask)
    for commit in (True, False):
        me.add(topic.name)
        me.end(commit=commit)
        me.at_rest()
        me.end(commit=commit)
        me.end(commit=not commit)


@scenario
def txn_end_in_another_epoch(ask: Ask) -> None:
    """An end in an older or a newer epoch is fenced, in each version's words."""
    topic = ask.topic()
    me = producer(ask)
    me.init()
    me.add(topic.name)
    for epoch in (me.epoch - 1, me.epoch + 1):
        me.epoch = epoch
        for version in (1, 2, 4):
            me.end(version=version)
    show(ask, me)


@scenario
def txn_end_by_a_stranger(ask: Ask) -> None:
    """An end by another producer id, for an unknown transactional id, and for none."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.id += 500_000
    for version in (3, 5):
        me.end(version=version)
    for name in (ask.name("unknown"), ""):
        me.name = name
        me.end()


@scenario
def txn2_commit(ask: Ask) -> None:
    """By KIP-890 partitions come in with their first batch; each end raises the epoch, which its marker has."""
    topic = ask.topic()
    me = producer(ask)
    for value in (b"a", b"b"):
        me.produce(topic, value, version=12)
        show(ask, me)
        me.end(version=5)
        me.at_rest()
    read(ask, topic)
    show(ask, me)


@scenario
def txn2_abort(ask: Ask) -> None:
    """An abort by KIP-890, and a commit behind it."""
    topic = ask.topic()
    me = producer(ask)
    for commit in (False, True):
        me.produce(topic, b"a", version=12)
        me.end(commit=commit, version=5)
        me.at_rest()
    read(ask, topic)


@scenario
def txn2_abort_nothing(ask: Ask) -> None:
    """By KIP-890 a producer may abort what it never began, and goes on in the next epoch."""
    me = producer(ask)
    for _ in range(2):
        me.end(commit=False, version=5)
        me.at_rest()
        show(ask, me)


@scenario
def txn2_commit_nothing(ask: Ask) -> None:
    """By KIP-890 nothing cannot be committed."""
    topic = ask.topic()
    me = producer(ask)
    me.end(version=5)
    me.produce(topic, b"a", version=12)
    me.end(version=5)
    me.at_rest()
    me.end(version=5)


@scenario
def txn2_end_repeated(ask: Ask) -> None:
    """An end by KIP-890 whose answer was lost is asked for again in the old epoch; the other end is refused."""
    topic = ask.topic()
    me = producer(ask)
    for commit in (True, False):
        me.produce(topic, b"a", version=12)
        epoch = me.epoch
        me.end(commit=commit, version=5)
        me.at_rest()
        me.epoch = epoch
        me.end(commit=not commit, version=5)
        me.epoch = epoch
        me.end(commit=commit, version=5)


@scenario
def txn2_end_too_late(ask: Ask) -> None:
    """An end that comes two transactions late is fenced and touches nothing."""
    topic = ask.topic()
    me = producer(ask)
    first = me.epoch
    for _ in range(2):
        me.produce(topic, b"a", version=12)
        me.end(version=5)
        me.at_rest()
    me.produce(topic, b"c", version=12)
    newest = me.epoch
    for epoch in (first, newest + 1):
        me.epoch = epoch
        me.end(commit=False, version=5)
    show(ask, me)


@scenario
def txn2_end_delayed_into_the_next(ask: Ask) -> None:
    """An end of the transaction before, which comes again while the next one is open."""
    topic = ask.topic()
    me = producer(ask)
    first = me.epoch
    me.produce(topic, b"a", version=12)
    me.end(version=5)
    me.at_rest()
    me.produce(topic, b"b", version=12)
    me.epoch = first
    me.end(version=5)
    show(ask, me)


@scenario
def txn_protocols_take_turns(ask: Ask) -> None:
    """Transactions of both protocols by one producer, one after the other."""
    topic = ask.topic()
    me = producer(ask)
    me.produce(topic, b"new", version=12)
    me.end(version=5)
    me.at_rest()
    me.add(topic.name)
    me.produce(topic, b"old", version=11)
    me.end(version=4)
    me.at_rest()
    show(ask, me)
    me.produce(topic, b"new", version=12)
    me.end(version=5)
    me.at_rest()
    read(ask, topic)


@waiting
def txn_takes_too_long(ask: Ask) -> None:
    """A transaction beyond its timeout is aborted by its coordinator, and its producer is fenced."""
    topic = ask.topic()
    me = producer(ask, begun=False)
    me.init(timeout_ms=STALL_MS)
    me.add(topic.name)
    me.produce(topic, b"a")
    ask.until("the transaction is aborted", lambda: me.describe().transaction_state == "CompleteAbort")
    show(ask, me)
    me.produce(topic, b"b")
    for version in (1, 3, 5):
        me.end(version=version)
    read(ask, topic)
