"""InitProducerId with a transactional id: who gets which id and epoch, and who is fenced."""

from __future__ import annotations

from tests.conformance.asking import Ask, scenario
from tests.conformance.transacting import producer, show


@scenario
def txn_id_is_new(ask: Ask) -> None:
    """A new transactional id gets a producer id in epoch 0, in every version."""
    for version in range(6):
        me = producer(ask, f"v{version}", begun=False)
        me.init(version)
        show(ask, me)


@scenario
def txn_id_again(ask: Ask) -> None:
    """Who begins with a known transactional id gets the next epoch."""
    me = producer(ask, begun=False)
    for _ in range(3):
        me.init()


@scenario
def txn_timeout_out_of_bounds(ask: Ask) -> None:
    """A timeout that is not positive, or above the broker's, is INVALID_TRANSACTION_TIMEOUT."""
    me = producer(ask, begun=False)
    for timeout_ms in (0, -1, 900_001, 900_000, 1):
        me.init(timeout_ms=timeout_ms)


@scenario
def txn_timeout_changes(ask: Ask) -> None:
    """The newest timeout counts."""
    me = producer(ask)
    for timeout_ms in (5_000, 70_000):
        me.init(timeout_ms=timeout_ms)
        show(ask, me)


@scenario
def txn_id_with_half_a_producer(ask: Ask) -> None:
    """A producer id without its epoch, or an epoch without its id, is INVALID_REQUEST."""
    me = producer(ask)
    me.init(producer_id=me.id)
    me.init(producer_epoch=me.epoch)


@scenario
def txn_id_goes_on(ask: Ask) -> None:
    """A producer that goes on with its id and epoch gets the next epoch."""
    me = producer(ask)
    for _ in range(2):
        me.init(producer_id=me.id, producer_epoch=me.epoch)


@scenario
def txn_id_goes_on_twice(ask: Ask) -> None:
    """A producer whose answer was lost asks again with its old epoch, and is answered the same."""
    me = producer(ask)
    before = me.epoch
    for _ in range(3):
        me.init(producer_id=me.id, producer_epoch=before)


@scenario
def txn_id_goes_on_after_another(ask: Ask) -> None:
    """A producer goes on whose transactional id another one took meanwhile: it is fenced, in each version's words."""
    me = producer(ask)
    other = producer(ask)
    for version in (3, 4, 5):
        me.init(version, producer_id=me.id, producer_epoch=0)
    other.init(producer_id=other.id, producer_epoch=other.epoch)


@scenario
def txn_id_with_a_future_epoch(ask: Ask) -> None:
    """A producer goes on with an epoch that it never had."""
    me = producer(ask)
    me.init(producer_id=me.id, producer_epoch=me.epoch + 5)


@scenario
def txn_id_with_a_foreign_producer(ask: Ask) -> None:
    """A producer goes on with a producer id that is not the transactional id's."""
    me = producer(ask)
    for version in (3, 4):
        me.init(version, producer_id=me.id + 500_000, producer_epoch=0)


@scenario
def txn_id_unknown_with_a_producer(ask: Ask) -> None:
    """A producer goes on with a transactional id that nobody knows: it begins anew."""
    me = producer(ask, begun=False)
    me.init(producer_id=777_777, producer_epoch=7)


@scenario
def txn_id_taken_while_open(ask: Ask) -> None:
    """Who begins while a transaction is open has it aborted first, and is told to come again."""
    topic = ask.topic()
    first = producer(ask)
    second = producer(ask, begun=True)
    first.epoch = second.epoch
    first.add(topic.name)
    second.init()
    second.at_rest()
    show(ask, second)
    second.init()
    for version in (1, 3):
        first.end(version=version)


@scenario
def txn_id_goes_on_while_open(ask: Ask) -> None:
    """A producer goes on after an error within its transaction, which is aborted first."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    before = me.epoch
    me.init(producer_id=me.id, producer_epoch=before)
    me.at_rest()
    show(ask, me)
    me.init(producer_id=me.id, producer_epoch=before)


@scenario
def txn_id_after_a_commit(ask: Ask) -> None:
    """Beginning again after a transaction has ended leaves nothing of it to be seen."""
    topic = ask.topic()
    me = producer(ask)
    me.add(topic.name)
    me.end()
    me.at_rest()
    show(ask, me)
    me.init()
    show(ask, me)
