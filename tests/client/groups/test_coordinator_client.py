"""`Admin` reaches a group's coordinator through temporary errors, and survives late responses."""

import subprocess
import sys
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaException, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.errors import NotFound, Unreachable
from moldau.client.groups import coordinator_client, group_admin
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchResponse,
    OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
)

RANGE = JoinGroupRequestProtocol("range", b"")
MOVED = OffsetFetchResponse(error_code=ErrorCode.NOT_COORDINATOR)
PENDING = OffsetFetchResponsePartition(0, -1, error_code=ErrorCode.UNSTABLE_OFFSET_COMMIT)
UNSTABLE = OffsetFetchResponse(topics=[OffsetFetchResponseTopic("fetched-offsets", [PENDING])])

# It runs in a process, because the failure is an abort.
STALLED_BROKER = """
import sys, threading
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import wait_until

def cluster_id():
    with suppress(KafkaException):
        return admin.id()

with InProcessBroker(Path(sys.argv[1])) as broker:
    address = f"127.0.0.1:{broker.port}"
    Admin(Connection.build(address, "", timeout_s=90)).committed("g")  # creates the offsets topic
    admin = Admin(Connection.build(address, "", timeout_s=0.2))
    for call in (admin.group, admin.delete_group, lambda group: admin.commit(group, {("t", 0): 1})):
        wait_until(cluster_id)
        stalled, resumed = threading.Event(), threading.Event()
        threading.Thread(target=broker.on_loop, args=(lambda: (stalled.set(), resumed.wait()),), daemon=True).start()
        stalled.wait()
        with pytest.raises(KafkaException, check=lambda error: error.args[0].code() == KafkaError._TIMED_OUT):
            call("g")
        resumed.set()
    wait_until(cluster_id)
"""


def respond_first(monkeypatch, responses):
    ask = group_admin.BrokerConnection.ask

    def replaced(self, request, kind, *more, **options):
        is_replaced = responses and kind is OffsetFetchResponse
        return responses.pop() if is_replaced else ask(self, request, kind, *more, **options)

    monkeypatch.setattr(group_admin.BrokerConnection, "ask", replaced)
    monkeypatch.setattr(coordinator_client, "COORDINATOR_WAIT_S", 0)


def test_a_moving_coordinator_and_an_open_transaction_are_waited_for(shared_connection, brokers, monkeypatch):
    admin = Admin(shared_connection)
    responses = [UNSTABLE, MOVED]
    admin.create_topic("fetched-offsets", 2, 1, {})
    group_admin.commit(brokers, "fetching", {("fetched-offsets", 0): 5})
    respond_first(monkeypatch, responses)
    assert admin.committed_with_metadata("fetching", stable=True) == {("fetched-offsets", 0): (5, "")}
    assert responses == []


def test_another_error_is_not_taken_for_missing_offsets(shared_connection, monkeypatch):
    respond_first(monkeypatch, [OffsetFetchResponse(error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED)])
    with pytest.raises(KafkaException, match="describe"):
        Admin(shared_connection).committed("fetching")


def test_a_coordinator_that_does_not_respond_causes_a_timeout(shared_connection, monkeypatch):
    def unreachable(*_):
        raise Unreachable("no response")

    monkeypatch.setattr(coordinator_client, "coordinator_of", unreachable)
    monkeypatch.setattr(coordinator_client, "time", Mock(monotonic=count(step=3600).__next__))
    with pytest.raises(KafkaException, match=r"_TIMED_OUT.*no response"):
        Admin(shared_connection).delete_group("stalled")


@pytest.mark.slow
def test_a_response_after_the_timeout_does_not_crash_the_process(tmp_path):
    command = [sys.executable, "-c", STALLED_BROKER, str(tmp_path)]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_a_classic_group_with_a_member_is_described_and_cannot_be_changed(shared_connection, brokers):
    admin = Admin(shared_connection)
    admin.create_topic("coordinated", 1, 1, {})
    admin.commit("coordinated", {("coordinated", 0): 5}, {("coordinated", 0): "note"})
    link, node_id = group_admin.coordinator_of(brokers, "coordinated")
    join = JoinGroupRequest("coordinated", 600_000, 600_000, protocol_type="consumer", protocols=[RANGE])
    member = link.ask(join, JoinGroupResponse, 3).member_id
    group = admin.group("coordinated")
    assert (group.kind, group.state, group.coordinator) == ("classic", "completing-rebalancing", node_id)
    assert [described.id for described in group.members] == [member]
    with pytest.raises(KafkaException, match=r"NON_EMPTY_GROUP.*not empty"):
        admin.delete_group("coordinated")
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
        admin.commit("coordinated", {("coordinated", 0): 6})
    assert admin.committed_with_metadata("coordinated") == {("coordinated", 0): (5, "note")}
    link.ask(LeaveGroupRequest("coordinated", member), LeaveGroupResponse, 2)
    admin.delete_group("coordinated")
    with pytest.raises(NotFound):
        admin.group("coordinated")


def test_a_kip_848_group_is_described_with_its_epochs(shared_connection, brokers):
    link, _ = group_admin.coordinator_of(brokers, "with-epochs")
    join = ConsumerGroupHeartbeatRequest(
        "with-epochs", "m", 0, rebalance_timeout_ms=60_000, subscribed_topic_names=["none"], topic_partitions=[]
    )
    epoch = link.ask(join, ConsumerGroupHeartbeatResponse).member_epoch
    group = Admin(shared_connection).group("with-epochs")
    link.ask(ConsumerGroupHeartbeatRequest("with-epochs", "m", -1), ConsumerGroupHeartbeatResponse)
    assert (group.kind, group.epoch, [member.epoch for member in group.members]) == ("consumer", epoch, [epoch])


def test_metadata_is_exchanged_unchanged_with_a_consumer(shared_connection, brokers):
    admin = Admin(shared_connection)
    admin.create_topic("annotated", 1, 1, {})
    admin.commit("annotated", {("annotated", 0): 1}, {("annotated", 0): "ours"})
    stored = group_admin.coordinator_of(brokers, "annotated")[0].ask(
        OffsetFetchRequest("annotated", None), OffsetFetchResponse, 7
    )
    assert stored.topics[0].partitions[0].metadata == "ours\0"  # a read past its end would not always show
    with shared_connection.consumer({"group.id": "annotated"}) as consumer:
        assert consumer.committed([TopicPartition("annotated", 0)], 90)[0].metadata == "ours"
        consumer.commit(offsets=[TopicPartition("annotated", 0, 2, "theirs")], asynchronous=False)
    assert admin.committed_with_metadata("annotated") == {("annotated", 0): (2, "theirs")}
