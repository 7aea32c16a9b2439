"""Groups of both protocols as a broker tells them, and what administrators do with them."""

from __future__ import annotations

import pytest

from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.client.groups.group_admin import all_groups, commit, coordinator_of, delete_group, one_group
from moldau.client.model import is_authorized
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from moldau.security.acl import AclOperation
from tests.support.wire.topic_admin import make_topic

KEY = ("read", 1)


@pytest.fixture(autouse=True)
def topic(shared_connection: Connection) -> None:
    if "read" not in _topics:
        make_topic(shared_connection.bootstrap, "read", 2)
        _topics.add("read")


_topics: set[str] = set()


def join(brokers: BrokerPool, group: str, member: str = "m1") -> int:
    """Have a member of a KIP-848 group; its epoch."""
    asked = ConsumerGroupHeartbeatRequest(
        group, member, 0, rebalance_timeout_ms=60_000, subscribed_topic_names=["read"], topic_partitions=[]
    )
    link, _ = coordinator_of(brokers, group)  # the first group of a broker needs this question
    answer = link.ask(asked, ConsumerGroupHeartbeatResponse)
    assert answer.error_code == 0
    return answer.member_epoch


def leave(brokers: BrokerPool, group: str, member: str = "m1") -> None:
    brokers.any.ask(ConsumerGroupHeartbeatRequest(group, member, -1), ConsumerGroupHeartbeatResponse)


def test_an_empty_group_is_listed_with_its_offsets_until_it_is_deleted(brokers: BrokerPool) -> None:
    commit(brokers, "quiet", {KEY: 0, ("read", 0): 0})
    group = all_groups(brokers).groups["quiet"]
    assert (group.state, group.kind, group.committed) == ("empty", "classic", {KEY: 0, ("read", 0): 0})
    assert is_authorized(group.operations, AclOperation.DELETE)
    assert one_group(brokers, "quiet") == group
    delete_group(brokers, "quiet")
    assert "quiet" not in all_groups(brokers).groups


def test_a_kip_848_group_with_members_is_described_and_cannot_be_changed(brokers: BrokerPool) -> None:
    epoch = join(brokers, "new")
    try:
        group = one_group(brokers, "new")
        (member,) = group.members
        assert (group.kind, group.epoch, member.epoch) == ("consumer", epoch, epoch)
        assert member.assignment == (("read", 0), KEY)
        assert group.owners[KEY].client_id == "moldau"
        with pytest.raises(KafkaError, match="has members"):
            delete_group(brokers, "new")
        with pytest.raises(KafkaError, match="has members"):
            commit(brokers, "new", {KEY: 0})
    finally:
        leave(brokers, "new")


def test_a_missing_group_raises_not_found(brokers: BrokerPool) -> None:
    with pytest.raises(NotFound, match="nobody"):
        one_group(brokers, "nobody")
    with pytest.raises(NotFound, match="nobody"):
        delete_group(brokers, "nobody")
