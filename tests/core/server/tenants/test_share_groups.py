"""Share groups of tenants: shared topics, dead letters, and the deletion of a tenant."""

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer

from moldau.client.admin import roles, tenants
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages import describe_share_group_offsets as describe
from moldau.core.protocol.messages.share_fetch import ShareFetchResponse
from moldau.core.protocol.messages.share_group_describe import ShareGroupDescribeRequest
from tests.support.coordinators.share_queue import SETTINGS
from tests.support.security.user_queue import DEAD_LETTER_TOPIC, UserQueue
from tests.support.tenants import ROOT, tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.share_member import call, configure_group, progress
from tests.support.wire.simple_requests import fetch_one, new_name

ANY_DEAD_LETTER_NAME = {"errors.deadletterqueue.topic.name.prefix": ""}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with tenant_broker(tmp_path_factory.mktemp("broker"), SETTINGS | ANY_DEAD_LETTER_NAME) as started:
        yield started
        assert started.server.errors == []


@pytest.fixture
def red(site):
    with UserQueue(site, "red/admin") as queue:
        yield queue


def shared_with(reader, red):
    """Another tenant's queue on red's topic, under an alias."""
    alias = new_name()
    tenants.share_topic(red.site.root, "red", red.topic.name, reader, alias)
    return red.enter_context(UserQueue(red.site, f"{reader}/admin", alias))


def letters(queue, topic):
    """The value, group and source topic of each."""
    stored = read_batches(bytes(fetch_one(queue.wire, topic).records))
    return [
        (record.value, *(dict(record.headers)[f"__dlq.errors.{name}"].decode() for name in ("group", "topic")))
        for batch in stored
        for record in batch.records()
    ]


@pytest.mark.slow
def test_a_tenants_reader_runs_a_share_consumer_with_dead_letters(site, red):
    dead = red.add_dead_letter_topic()
    red.produce(b"good", b"bad")
    site.add_user("red/worker")
    grant = {"role": "reader", "topics": [red.topic.name], "groups": [red.group]}
    roles.grant_role(site.connection("red/admin"), "User:worker", grant)
    settings = {"bootstrap.servers": site.bootstrap, "group.id": red.group, "share.acknowledgement.mode": "explicit"}
    received = []
    with ShareConsumer({**site.connection("red/worker").settings, **settings}) as consumer:
        consumer.subscribe([red.topic.name])

        def has_both():
            for message in consumer.poll(0.1):
                received.append((message.topic(), message.value()))
                is_good = message.value() == b"good"
                consumer.acknowledge(message, AcknowledgeType.ACCEPT if is_good else AcknowledgeType.REJECT)
            return len(received) == 2

        wait_until(has_both, "both records have arrived")
        assert not any(consumer.commit_sync().values())
    assert received == [(red.topic.name, b"good"), (red.topic.name, b"bad")]
    assert letters(red, dead) == [(b"bad", red.group, red.topic.name)]
    assert progress(red.wire, red.group) == {(red.topic.name, 0): (2, 0)}


def test_a_shared_topic_has_its_alias_and_its_dead_letters_stay_with_the_reader(red):
    blue = shared_with("blue", red)
    of_red, of_blue = (queue.add_dead_letter_topic("dlq.jobs") for queue in (red, blue))
    red.produce(b"bad")
    member = blue.member()
    assert member.fetch() == [(0, 0, 1)]
    assert member.acknowledge(0, 0, REJECT) == 0
    assert letters(blue, of_blue) == [(b"bad", blue.group, blue.topic.name)]
    assert letters(red, of_red) == []
    assert progress(blue.wire, blue.group) == {(blue.topic.name, 0): (1, 0)}
    (described,) = call(blue.wire, ShareGroupDescribeRequest([blue.group])).groups[0].members
    assert described.subscribed_topic_names == [blue.topic.name]
    assert [topic.topic_name for topic in described.assignment.topic_partitions] == [blue.topic.name]


@pytest.mark.parametrize("user", ["blue/admin", ROOT])
def test_a_group_outside_a_tenant_cannot_name_its_dead_letter_topic(site, red, user):
    dead = red.add_dead_letter_topic()
    tenants.share_topic(site.root, "red", dead.name, "blue")
    for name in (dead.name, f"red.{dead.name}"):
        with pytest.raises(AssertionError, match=f"error_code={ErrorCode.INVALID_CONFIG:d}"):
            configure_group(red.connect(user), "workers", {DEAD_LETTER_TOPIC: name})


def test_a_session_follows_when_a_share_is_revoked_and_granted_again(site, red):
    blue = shared_with("blue", red)
    red.produce(b"shared")
    member = blue.member()
    assert member.fetch() == [(0, 0, 1)]
    waiting = member.wire.send(member.fetch_request(wait_ms=600_000), 2)
    tenants.unshare_topic(site.root, "red", red.topic.name, "blue")
    red.produce(b"private")
    site.server.turns(10)
    following = member.wire.send(member.fetch_request(), 2)  # ends the wait
    first, second = (member.wire.receive(sent, ShareFetchResponse, 2) for sent in (waiting, following))
    assert not any(part.records for topic in first.responses for part in topic.partitions)
    assert second.responses[0].partitions[0].error_code == ErrorCode.UNKNOWN_TOPIC_ID
    assert member.acknowledge(0, 0, ACCEPT) == ErrorCode.UNKNOWN_TOPIC_ID
    assert member.heartbeat().assignment.topic_partitions == []
    assert progress(blue.wire, blue.group) == {}

    tenants.share_topic(site.root, "red", red.topic.name, "blue", blue.topic.name)
    assert member.join().fetch()[-1] == (1, 1, 1)


def test_deleting_a_tenant_deletes_its_share_groups_with_members_and_state(site, red):
    site.add_tenant("green")
    green = shared_with("green", red)  # the topic outlasts the tenant
    red.produce(b"job")
    for member in (red.member(), green.member()):
        assert member.fetch() == [(0, 0, 1)]
        assert member.acknowledge(0, 0, ACCEPT) == 0
    root = red.connect(ROOT)
    stored = f"green.{green.group}"

    def start_offset():
        topics = [describe.DescribeShareGroupOffsetsRequestTopic(f"red.{red.topic.name}", [0])]
        groups = [describe.DescribeShareGroupOffsetsRequestGroup(stored, topics)]
        (result,) = call(root, describe.DescribeShareGroupOffsetsRequest(groups)).groups
        return result.topics[0].partitions[0].start_offset

    assert start_offset() == 1
    delete_tenant(site.root, "green")
    assert call(root, ShareGroupDescribeRequest([stored])).groups[0].error_code == ErrorCode.GROUP_ID_NOT_FOUND
    assert start_offset() == -1
    assert progress(red.wire, red.group) == {(red.topic.name, 0): (1, 0)}
