"""The rights that the APIs of share groups need, as in Apache Kafka, and what the audit log says about them."""

import json

import pytest

from moldau.client.admin import acls
from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import ZERO_UUID, uuid_text
from moldau.core.base.pending import Pending
from moldau.core.coordinators.share.in_flight import ACCEPT
from moldau.core.coordinators.share.operations import OPERATIONS
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages import delete_share_group_offsets as delete
from moldau.core.protocol.messages import describe_share_group_offsets as describe
from moldau.core.protocol.messages import share_fetch
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.share_group_describe import ShareGroupDescribeRequest
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.guards.redaction import with_redaction
from moldau.security.acl import CLUSTER_NAME, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support.coordinators.share_queue import SETTINGS
from tests.support.security.user_queue import DEAD_LETTER_TOPIC, UserQueue
from tests.support.tenants import ROOT, tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.share_member import ShareMember, call, progress, reset_offset
from tests.support.wire.simple_requests import produce
from tests.tenants.messages import build, errors

GROUP = AclResourceType.GROUP
TOPIC = AclResourceType.TOPIC
CLUSTER = AclResourceType.CLUSTER
READ = AclOperation.READ
DESCRIBE = AclOperation.DESCRIBE
DELETE = AclOperation.DELETE
GROUP_DENIED = ErrorCode.GROUP_AUTHORIZATION_FAILED
TOPIC_DENIED = ErrorCode.TOPIC_AUTHORIZATION_FAILED
CLUSTER_DENIED = ErrorCode.CLUSTER_AUTHORIZATION_FAILED


@pytest.fixture(scope="module")
def audit_dir(tmp_path_factory):
    return tmp_path_factory.mktemp("audit")


@pytest.fixture(scope="module")
def site(tmp_path_factory, audit_dir):
    settings = SETTINGS | {"moldau.audit.dir": str(audit_dir)}
    with tenant_broker(tmp_path_factory.mktemp("broker"), settings, names=()) as started:
        for user in ("alice", "node"):
            started.add_user(user)
        yield started
        assert started.server.errors == []


@pytest.fixture
def queue(site):
    with UserQueue(site, ROOT) as made:
        made.member().leave()
        yield made


def add_acl(queue, resource, operation, permission=AclPermissionType.ALLOW, user="alice"):
    name = {GROUP: queue.group, TOPIC: queue.topic.name, CLUSTER: CLUSTER_NAME}[resource]
    acl = AclBinding(
        resource,
        name,
        PatternType.LITERAL,
        principal=f"User:{user}",
        host="*",
        operation=operation,
        permission=permission,
    )
    acls.create_acls(queue.site.root, [acl])


def heartbeat(queue, wire):
    return errors(ShareMember(wire, queue.group, queue.topic).heartbeat())


def describe_group(queue, wire):
    queue.member()
    return errors(call(wire, ShareGroupDescribeRequest([queue.group])))


def fetch(queue, wire):
    return errors(call(wire, ShareMember(wire, queue.group, queue.topic).fetch_request(wait_ms=0)))


def acknowledge(queue, wire):
    queue.produce(b"job")
    member = queue.member()
    first, last, _ = member.fetch()[0]
    return errors(call(wire, member.acknowledge_request(first, last, ACCEPT)))


def offsets_of(group, topic):
    return describe.DescribeShareGroupOffsetsRequestGroup(
        group, [describe.DescribeShareGroupOffsetsRequestTopic(topic.name, [0])]
    )


def describe_offsets(queue, wire):
    return errors(call(wire, describe.DescribeShareGroupOffsetsRequest([offsets_of(queue.group, queue.topic)])))


def alter_offsets(queue, wire):
    return {reset_offset(wire, queue.group, queue.topic, 7)} - {0}


def delete_offsets(queue, wire):
    topics = [delete.DeleteShareGroupOffsetsRequestTopic(queue.topic.name)]
    return errors(call(wire, delete.DeleteShareGroupOffsetsRequest(queue.group, topics)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("send", "on_group", "on_topic"),
    [
        (heartbeat, READ, DESCRIBE),
        (describe_group, DESCRIBE, DESCRIBE),
        (fetch, READ, READ),
        (acknowledge, READ, READ),
        (describe_offsets, DESCRIBE, DESCRIBE),
        (alter_offsets, READ, READ),
        (delete_offsets, DELETE, READ),
    ],
)
def test_exactly_these_rights_are_needed(queue, send, on_group, on_topic):
    alice = queue.connect("alice")
    for resource, needed, denied in ((GROUP, on_group, GROUP_DENIED), (TOPIC, on_topic, TOPIC_DENIED)):
        if needed != DESCRIBE:  # which the others imply
            add_acl(queue, resource, DELETE if needed == READ else READ)
        assert send(queue, alice) == {denied}
        add_acl(queue, resource, needed)
    assert send(queue, alice) == set()


def test_a_session_does_not_outlast_the_right_to_read(queue):
    add_acl(queue, GROUP, READ)
    add_acl(queue, TOPIC, READ)
    member = queue.member("alice")
    assert member.fetch(wait_ms=0) == []
    add_acl(queue, TOPIC, READ, AclPermissionType.DENY)
    queue.produce(b"job")
    request = member.fetch_request()
    request.topics = []
    assert errors(call(member.wire, request)) == {TOPIC_DENIED}
    assert queue.member().fetch() == [(0, 0, 1)]


def test_offsets_show_nothing_of_denied_groups_and_topics(queue):
    assert alter_offsets(queue, queue.wire) == set()
    add_acl(queue, GROUP, DESCRIBE)
    alice = queue.connect("alice")
    assert progress(alice, queue.group) == {}
    groups = [offsets_of(group, queue.topic) for group in ("other", queue.group)]
    other, own = call(alice, describe.DescribeShareGroupOffsetsRequest(groups)).groups
    assert (other.group_id, other.error_code, other.topics) == ("other", GROUP_DENIED, [])
    assert (own.topics[0].topic_id, own.topics[0].partitions[0].start_offset) == (ZERO_UUID, -1)


def test_a_waiting_share_fetch_is_redacted_and_keeps_its_weight(queue):
    ctx = RequestContext(queue.site.server.broker.handling.services, "SASL_PLAINTEXT", "127.0.0.1", ("", 0))
    waiting = Pending()
    waiting.weight = 1 << 20
    redacted = with_redaction(APIS[78], lambda *_: waiting)(ctx, share_fetch.ShareFetchRequest(), 2)
    assert redacted.weight == waiting.weight
    part = share_fetch.PartitionData(acknowledge_error_code=-1, acknowledge_error_message=f"{queue.topic.name} is full")
    topics = [share_fetch.ShareFetchableTopicResponse(partitions=[part])]
    waiting.complete(share_fetch.ShareFetchResponse(responses=topics))
    assert redacted.value.responses[0].partitions[0].acknowledge_error_message == "UNKNOWN_SERVER_ERROR"


def test_the_share_coordinator_is_only_for_nodes(queue):
    add_acl(queue, CLUSTER, AclOperation.CLUSTER_ACTION, user="node")
    for resource in (GROUP, TOPIC):
        add_acl(queue, resource, AclOperation.ALL)
    alice = queue.connect("alice")
    node = queue.connect("node")
    find = FindCoordinatorRequest(key_type=2, coordinator_keys=[f"{queue.group}:{uuid_text(queue.topic.id)}:0"])
    values = {"group_id": queue.group, "topic_id": queue.topic.id}
    for request in (find, *(build(operation.request, 0, values) for operation in OPERATIONS)):
        assert errors(call(alice, request)) == {CLUSTER_DENIED}
        assert CLUSTER_DENIED not in errors(call(node, request))
    assert errors(alice.call(find, FindCoordinatorResponse, 5)) == {ErrorCode.INVALID_REQUEST}


def test_cluster_action_permits_writes_only_to_dead_letter_topics(queue):
    add_acl(queue, CLUSTER, AclOperation.CLUSTER_ACTION, user="node")
    dead = queue.add_dead_letter_topic()
    node = queue.connect("node")
    batch = batches.build([b"letter"])
    assert produce(node, dead, batch).error_code == 0
    assert produce(node, queue.topic, batch).error_code == TOPIC_DENIED
    assert produce(queue.connect("alice"), dead, batch).error_code == TOPIC_DENIED


def test_changes_to_a_share_group_and_denials_are_audited(queue, audit_dir):
    dead = queue.add_dead_letter_topic()
    assert alter_offsets(queue, queue.wire) == delete_offsets(queue, queue.wire) == set()
    assert fetch(queue, queue.connect("alice")) == {GROUP_DENIED}

    def latest():
        lines = [line for path in sorted(audit_dir.iterdir()) for line in path.read_text().splitlines(keepends=True)]
        events = [json.loads(line)["data"] for line in lines if queue.group in line and line.endswith("\n")]
        return {event["request"]: event for event in events}

    wait_until(lambda: "ShareFetch" in latest(), "the events are written")
    events = latest()
    topic = {"topic_name": queue.topic.name}
    assert events["ShareFetch"]["denied"] == [{"operation": "read", "resource": "group", "name": queue.group}]
    assert events["DeleteShareGroupOffsets"]["asked"] == {"group_id": queue.group, "topics": [topic]}
    assert events["AlterShareGroupOffsets"]["asked"]["topics"] == [topic | {"partitions": [{"start_offset": 7}]}]
    (resource,) = events["IncrementalAlterConfigs"]["asked"]["resources"]
    assert {"name": DEAD_LETTER_TOPIC, "value": dead.name} in resource["configs"]
