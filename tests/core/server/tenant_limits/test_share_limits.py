"""What share groups use counts towards their tenant's limits. The broker's clock moves only when a test says so."""

import time

import pytest

from moldau.client.admin import quotas, tenants
from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT
from moldau.core.protocol.messages.share_acknowledge import ShareAcknowledgeResponse
from moldau.core.protocol.messages.share_fetch import AcknowledgementBatch
from tests.support.coordinators.share_queue import SETTINGS
from tests.support.manual_clock import ManualClock
from tests.support.security.user_queue import UserQueue
from tests.support.tenants import tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.share_member import ShareMember, call, progress, reset_offset
from tests.support.wire.simple_requests import fetch_one

THROTTLE_MAX_MS = 20
LIMITS = {
    "moldau.tenant.throttle.max.ms": str(THROTTLE_MAX_MS),
    "group.share.max.size": "10",
    "group.share.max.share.sessions": "10",
}


@pytest.fixture
def clock():
    return ManualClock(int(time.time() * 1000))


@pytest.fixture
def red(tmp_path, clock):
    with tenant_broker(tmp_path, SETTINGS | LIMITS, clock=clock) as site, UserQueue(site, "red/admin") as queue:
        yield queue
        assert site.server.errors == []


def set_limit(red, setting, value):
    tenants.alter_tenant(red.site.root, "red", {setting: str(value)})


def account(red):
    broker = red.site.server.broker
    return broker.handling.tenant_limits.account(broker.handling.services.controller.image.tenants["red"])


def fetch(member, accepting=None):
    """The acquired offset ranges and the throttle time."""
    request = member.fetch_request(wait_ms=600_000)
    if accepting is not None:
        request.topics[0].partitions[0].acknowledgement_batches = [AcknowledgementBatch(accepting, accepting, [ACCEPT])]
    response = call(member.wire, request)
    (part,) = response.responses[0].partitions
    assert (part.error_code, part.acknowledge_error_code) == (0, 0)
    return [(got.first_offset, got.last_offset) for got in part.acquired_records], response.throttle_time_ms


def test_share_groups_count_as_groups(red, clock):
    set_limit(red, "max.groups", 1)
    red.member()
    clock.advance(1000)
    wait_until(lambda: account(red).usage.groups == 1, "the group is measured")
    rejected = ShareMember(red.wire, "second", red.topic).heartbeat()
    assert rejected.error_code == ErrorCode.GROUP_MAX_SIZE_REACHED
    assert "max.groups=1" in rejected.error_message
    assert reset_offset(red.wire, "second", red.topic, 0) == ErrorCode.GROUP_MAX_SIZE_REACHED
    red.member()


def test_a_tenant_gets_only_its_part_of_the_share_sessions(red):
    def open_session(member):
        member.session_epoch = 0
        return call(member.wire, member.fetch_request(wait_ms=0)).error_code

    members = [ShareMember(red.connect(), group, red.topic) for group in "abc"]
    assert [open_session(member) for member in members] == [0, 0, ErrorCode.SHARE_SESSION_LIMIT_REACHED]
    assert account(red).current_usage().rejections == {"moldau.tenant.share.sessions.percentage": 1}
    assert open_session(members[0]) == 0
    with UserQueue(red.site, "blue/admin") as blue:
        assert open_session(blue.member()) == 0
    members[0].wire.close()
    wait_until(lambda: open_session(members[2]) == 0, "the closed session has made room")


def test_over_the_fetch_rate_records_and_acknowledgements_still_arrive(red, clock):
    red.produce(bytes(3000), bytes(3000))
    set_limit(red, "max.fetch.bytes.per.second", 1000)
    member = red.member()
    assert fetch(member) == ([(0, 0)], THROTTLE_MAX_MS)
    assert 3000 < account(red).fetched.used < 3100
    assert fetch(member, accepting=0) == ([], THROTTLE_MAX_MS)
    assert progress(red.wire, red.group) == {(red.topic.name, 0): (1, 1)}
    clock.advance(3000)
    assert member.fetch() == [(1, 1, 1)]


def test_a_client_quota_throttles_only_responses_without_records(red, clock):
    red.produce(bytes(100_000), bytes(100_000))
    quotas.alter_quotas(red.site.connection("red/admin"), {"user": "admin"}, {"consumer_byte_rate": 10_000})
    member = red.member()
    assert fetch(member) == ([(0, 0)], 0)
    assert call(member.wire, member.fetch_request(0)).throttle_time_ms == 0
    acquired, throttle_ms = fetch(member, accepting=0)
    assert acquired == []
    assert throttle_ms > 0
    assert progress(red.wire, red.group) == {(red.topic.name, 0): (1, 1)}
    clock.advance(11_000)
    assert member.fetch() == [(1, 1, 1)]


def test_dead_letters_wait_for_storage_and_count_as_produced(red, clock):
    dead = red.add_dead_letter_topic()
    red.produce(bytes(3000))
    set_limit(red, "max.storage.bytes", 2000)
    member = red.member()
    produced = account(red).produced.used
    assert member.fetch() == [(0, 0, 1)]
    sent = member.wire.send(member.acknowledge_request(0, 0, REJECT), 2)
    wait_until(lambda: "max.storage.bytes" in account(red).current_usage().rejections, "the dead letter is rejected")
    assert fetch_one(red.wire, dead).high_watermark == 0
    set_limit(red, "max.storage.bytes", 20_000)
    clock.advance(1000)
    assert member.wire.receive(sent, ShareAcknowledgeResponse, 2).responses[0].partitions[0].error_code == 0
    assert account(red).produced.used - produced == len(fetch_one(red.wire, dead).records) > 3000
