"""The sessions of ShareFetch and ShareAcknowledge: epochs, partitions, and how they end."""

from __future__ import annotations

from moldau.core.coordinators.share.in_flight import ACCEPT
from moldau.core.protocol.messages.share_fetch import ForgottenTopic
from tests.conformance.asking import STALL_MS, Ask, scenario, waiting
from tests.conformance.sharing import UNKNOWN_TOPIC, Session, ShareGroup


@scenario
def share_session_epochs(ask: Ask) -> None:
    """Only a fetch without acknowledgements starts a share session, and later requests need its next epoch."""
    group = ShareGroup(ask)
    ask.fill(group.topic)
    member = group.member()
    member.fetch(1, (0, 0, ACCEPT))
    for epoch in (1, -1, -2):
        member.fetch(share_session_epoch=epoch)
        member.acknowledge(share_session_epoch=epoch)
    member.fetch()
    member.acknowledge(share_session_epoch=0)
    for epoch in (2, -2):
        member.fetch(share_session_epoch=epoch)
        member.acknowledge(share_session_epoch=epoch)
    member.acknowledge((0, 2, ACCEPT))


@scenario
def share_session_ids(ask: Ask) -> None:
    """A share session needs a group id and a member id of at most 36 characters."""
    session = Session(ShareGroup(ask))
    for ids in ({"group_id": None}, {"member_id": None}, {"member_id": ""}, {"member_id": "m" * 37}):
        session.poll(**ids)
        session.acknowledge(share_session_epoch=1, **ids)


@scenario
def share_session_replaced(ask: Ask) -> None:
    """A member keeps its records when it starts a new session."""
    group = ShareGroup(ask)
    ask.fill(group.topic)
    member = group.member()
    member.fetch()
    member.poll(share_session_epoch=0)
    member.acknowledge((0, 2, ACCEPT))


@scenario
def share_session_closed(ask: Ask) -> None:
    """A final fetch, a final acknowledgement and a closed connection each release the member's other records."""
    group = ShareGroup(ask, delivery_count_limit=10)
    ask.fill(group.topic, 4)
    members = [group.member(f"member-{number}") for number in range(4)]
    for member in members:
        member.poll(0)
    members[0].fetch()
    members[0].fetch(500, (0, 0, ACCEPT), share_session_epoch=-1)
    members[1].fetch_eventually()
    members[1].acknowledge((1, 1, ACCEPT), share_session_epoch=-1)
    members[2].fetch_eventually()
    members[2].wire.close()
    members[3].fetch_eventually()
    members[0].poll(share_session_epoch=2)


@waiting
def share_session_partitions(ask: Ask) -> None:
    """A share session remembers its partitions, and lists those that are new or have records."""
    group = ShareGroup(ask, 2)
    member = group.member()
    for index in range(2):
        ask.fill(group.topic, partition=index)
        member.partitions = [index]
        member.fetch()
    member.poll()
    for index in range(2):
        ask.fill(group.topic, partition=index)
    member.fetch(topics=[])
    ask.fill(group.topic)
    member.poll(topics=[], forgotten_topics_data=[ForgottenTopic(group.topic.id, [0, 1, 7])])
    member.fetch()
    member.partitions = [0, 1]
    member.acknowledge((0, 2, ACCEPT))
    member.fetch(500, (3, 5, ACCEPT))
    member.acknowledge()
    member.acknowledge((1, 0, ACCEPT))


@scenario
def share_session_without_demand(ask: Ask) -> None:
    """A fetch for no records or no bytes acquires nothing."""
    group = ShareGroup(ask)
    member = group.member()
    member.fetch(0)
    member.acknowledge((0, 0, ACCEPT))
    member.poll()
    ask.fill(group.topic)
    member.fetch(max_bytes=0)
    member.poll(-1)
    member.fetch()


@scenario
def share_session_unknown_partitions(ask: Ask) -> None:
    """An unknown topic or partition is an error in every response of a share session."""
    group = ShareGroup(ask)
    member = group.member()
    ask.meet(UNKNOWN_TOPIC.id)
    member.partitions = [5, -1]
    member.fetch()
    member.fetch(0, topics=[])
    member.fetch(500, (0, 0, ACCEPT))
    for topic in (group.topic, UNKNOWN_TOPIC):
        member.topic = topic
        member.acknowledge((0, 0, ACCEPT))
        member.acknowledge((1, 0, ACCEPT))


@scenario
def share_session_of_a_deleted_topic(ask: Ask) -> None:
    """The records of a deleted topic cannot be acknowledged or acquired."""
    group = ShareGroup(ask)
    ask.fill(group.topic)
    member = group.member()
    member.fetch()
    ask.delete(group.topic)
    member.acknowledge((0, 2, ACCEPT))
    member.poll(topics=[])


@waiting
def share_session_without_joining(ask: Ask) -> None:
    """A fetch needs a share-partition with state, but no membership."""
    group = ShareGroup(ask)
    ask.fill(group.topic)
    session = Session(group, "stranger")
    session.fetch(max_wait_ms=STALL_MS)
    group.join()
    session.fetch()
