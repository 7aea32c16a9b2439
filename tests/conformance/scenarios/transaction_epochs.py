"""Where the 32,767 epochs of a producer id are used up: its transactional id gets the next producer id.

To get there takes both brokers some time, Apache Kafka a quarter of a minute on an idle machine and minutes on a busy
one. So only `make prove` runs this scenario. The unit tests of the transaction coordinator cover the same rule.
"""

from __future__ import annotations

from tests.conformance.asking import Ask, scenario
from tests.conformance.transacting import producer, read, show


def txn2_end_in_the_last_epoch(ask: Ask) -> None:
    """An end in the last epoch gives the next producer id, also to who asks again; the next transaction goes on."""
    topic = ask.topic()
    me = producer(ask, insists=True)
    me.use_up_epochs(ask.wire)
    before = me.id, me.epoch
    me.produce(topic, b"a", version=12)
    for commit in (True, False, True):
        me.id, me.epoch = before
        me.end(commit=commit, version=5)
    me.produce(topic, b"b", version=12)
    me.end(commit=False, version=5)
    me.at_rest()
    show(ask, me)
    me.id, me.epoch = before
    me.end(version=5)
    read(ask, topic)


scenario(txn2_end_in_the_last_epoch, recorded=False)
