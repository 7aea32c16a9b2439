"""The active controller and the brokers: registered, unfenced, silent, leaving; and what only a leader may do."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.brokers.heartbeat_manager import BrokerEpoch
from moldau.core.metadata.brokers.liveness_probe import PROBE_TIMEOUT_MS, LivenessProbe
from moldau.core.metadata.controller.cluster_control import CHANGES_PER_SLICE
from moldau.core.metadata.image.metadata_image import NO_LEADER, PartitionImage
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest
from moldau.core.protocol.messages.alter_partition import AlteredPartition, AlteredTopic, AlterPartitionRequest
from moldau.core.protocol.messages.assign_replicas_to_dirs import AssignReplicasToDirsRequest
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from moldau.core.protocol.messages.controller_registration import ControllerRegistrationRequest
from moldau.core.quorum.entries import ControlType
from moldau.core.quorum.voters import to_record
from tests.support.metadata.broker_requests import beat, joined, register, registration_of
from tests.support.metadata.fake_links import FakeLinks
from tests.support.metadata.handler_context import answer, started
from tests.support.metadata.manual_log import Deferred, Node


def cluster() -> Node:
    """Node 1 leads; brokers 2 and 3 joined; topic t is led by 2, and 3 has it too."""
    node = joined(started(), 2, 3)
    answer(node, node.controller.create_topics([NewTopic("t", assignments=[(0, [2, 3])])]))
    return node


def partition(node: Node) -> PartitionImage:
    return node.controller.image.topics_by_name["t"].partitions[0]


def wait(node: Node, ms: int, *alive: int) -> None:
    """Time passes, in which only some brokers are heard."""
    for _ in range(ms // 500):
        node.clock.advance(500)
        for broker_id in alive:
            beat(node, broker_id)
        node.controller.tick()
        node.log.sync()


def test_a_broker_is_fenced_until_it_has_the_metadata() -> None:
    node = started()
    epoch = register(node, 2)
    assert epoch == node.controller.image.offset
    assert node.controller.image.brokers[2].fenced
    early = beat(node, 2, current_metadata_offset=epoch - 1)
    assert (early.is_caught_up, early.is_fenced) == (False, True)
    late = beat(node, 2)
    assert (late.is_caught_up, late.is_fenced, late.should_shut_down) == (True, False, False)
    assert node.controller.image.brokers[2].live


def test_a_silent_broker_is_fenced_and_returns(caplog: pytest.LogCaptureFixture) -> None:
    node = cluster()
    wait(node, 10_000, 1, 3)
    assert "broker 2 sent no heartbeat" in caplog.text
    assert (partition(node).leader, partition(node).isr) == (3, (3,))
    assert [broker.id for broker in node.controller.image.live_brokers()] == [1, 3]
    assert not beat(node, 2).is_fenced
    assert [broker.id for broker in node.controller.image.live_brokers()] == [1, 2, 3]
    assert partition(node).leader == 3


def test_a_broker_whose_fencing_was_not_written_is_fenced_later() -> None:
    """The disk was full for a moment. Nobody else would have taken over what a dead broker led."""
    node = cluster()
    node.controller.membership.own_id = 1
    end = node.log.end_offset
    for _ in range(20):
        node.clock.advance(500)
        beat(node, 3)
        node.controller.tick()
        if node.log.end_offset > end:
            break
    assert node.controller.latest.brokers[2].fenced
    node.log.fail(end)
    assert node.controller.latest.brokers[2].live
    wait(node, 10_000, 3)
    assert [broker.id for broker in node.controller.image.live_brokers()] == [1, 3]
    assert partition(node).leader == 3


def test_others_lead_the_partitions_of_a_lost_directory_of_the_controller_node() -> None:
    node = joined(started(), 2)
    wanted = [NewTopic("t", assignments=[(0, [1, 2])]), NewTopic("own", assignments=[(0, [1])])]
    answer(node, node.controller.create_topics(wanted))
    assert answer(node, node.controller.set_online_directories([b"o" * 16])) is True
    shared = partition(node)
    own = node.controller.image.topics_by_name["own"].partitions[0]
    assert (shared.leader, shared.isr) == (2, (2,))
    assert (own.leader, own.isr, own.eligible) == (NO_LEADER, (), (1,))
    assert node.controller.image.brokers[1].directories == (b"o" * 16,)


def test_many_partitions_change_in_slices_between_other_requests() -> None:
    node = cluster()
    turns = Deferred()
    membership = node.controller.membership
    membership.defer = turns
    assignments = [(index, [2, 3]) for index in range(2 * CHANGES_PER_SLICE + 1)]
    answer(node, node.controller.create_topics([NewTopic("large", assignments=assignments)]))
    two = BrokerEpoch(2, node.controller.image.brokers[2].epoch)
    membership.fence(two)
    assert len(turns.calls) == 1
    assert node.controller.latest.brokers[2].live  # fenced when it leads nothing any more
    assert not beat(node, 2).is_fenced
    turns.run()
    node.log.sync()
    assert node.controller.image.brokers[2].fenced
    assert {each.leader for each in node.controller.image.topics_by_name["large"].partitions} == {3}


def test_two_brokers_never_register_one_directory() -> None:
    """Not even side by side: Apache Kafka's controllers end on such metadata."""
    node = cluster()
    turns = Deferred()
    membership = node.controller.membership
    membership.defer = turns
    assignments = [(index, [2, 3]) for index in range(2 * CHANGES_PER_SLICE + 1)]
    answer(node, node.controller.create_topics([NewTopic("large", assignments=assignments)]))
    late = registration_of(node, 2, process=2)
    quick = registration_of(node, 4)
    late.log_dirs = quick.log_dirs = [b"d" * 16]
    membership.fence(BrokerEpoch(2, node.controller.image.brokers[2].epoch))
    waiting = membership.register_broker(late)
    assert answer(node, membership.register_broker(quick)).error_code == ErrorCode.NONE
    turns.run()
    assert answer(node, waiting).error_code == ErrorCode.INVALID_REGISTRATION


def test_a_restarted_broker_loses_its_leadership_at_registration() -> None:
    """It may have lost records: what it led is led by who has them, at once."""
    node = cluster()
    before = node.controller.image.brokers[2].epoch
    assert register(node, 2, process=2) > before
    assert (partition(node).leader, partition(node).isr) == (3, (3,))
    stale = beat(node, 2, broker_epoch=before)
    assert stale.error_code == ErrorCode.STALE_BROKER_EPOCH


def test_a_sole_replica_leads_again_with_a_higher_epoch_after_a_restart() -> None:
    node = cluster()
    wait(node, 10_000, 1, 2)
    assert partition(node).isr == (2,)
    register(node, 2, process=2)
    assert (partition(node).leader, partition(node).isr, partition(node).last_known_eligible) == (NO_LEADER, (), (2,))
    epoch = partition(node).leader_epoch
    beat(node, 2)
    assert (partition(node).leader, partition(node).leader_epoch) == (2, epoch + 1)


def test_a_broker_leaves_in_order() -> None:
    node = cluster()
    leaving = beat(node, 2, want_shut_down=True)
    assert (leaving.should_shut_down, leaving.is_fenced) == (False, False)
    assert partition(node).leader == 3
    assert not beat(node, 2, want_shut_down=True).should_shut_down  # the others have not heard of it yet
    beat(node, 1)
    beat(node, 3)
    assert beat(node, 2, want_shut_down=True).should_shut_down
    assert node.controller.image.brokers[2].fenced


def test_nobody_warns_of_the_silence_of_a_broker_that_left_in_order(caplog: pytest.LogCaptureFixture) -> None:
    node = joined(started(), 2, 3)
    assert beat(node, 2, want_shut_down=True).should_shut_down
    wait(node, 10_000, 1, 3)
    assert "sent no heartbeat" not in caplog.text


def test_a_second_process_with_the_same_id_waits_for_the_first() -> None:
    node = cluster()
    other = registration_of(node, 2, process=9)
    other.log_dirs = [b"elsewhere 000000"]
    refused = answer(node, node.controller.membership.register_broker(other))
    assert refused.error_code == ErrorCode.DUPLICATE_BROKER_REGISTRATION


def test_a_release_without_share_groups_is_logged_once_with_the_next_step(caplog: pytest.LogCaptureFixture) -> None:
    node = started()
    for process in (1, 1, 1, 2):
        request = registration_of(node, 2, process)
        request.features = [feature for feature in request.features if feature.name != "share.version"]
        response = answer(node, node.controller.membership.register_broker(request))
        assert response.error_code == ErrorCode.UNSUPPORTED_VERSION
    step = "Upgrade that broker, or run `moldau cluster downgrade --feature share.version=0`."
    assert caplog.text.count("broker 2 is not registered") == caplog.text.count(step) == 2


def test_the_late_request_of_an_ended_process_does_not_replace_its_successor() -> None:
    node = cluster()
    register(node, 2, process=2)
    successor = register(node, 2, process=3)
    beat(node, 2)
    late = answer(node, node.controller.membership.register_broker(registration_of(node, 2, process=2)))
    assert late.error_code == ErrorCode.DUPLICATE_BROKER_REGISTRATION
    assert node.controller.image.brokers[2].epoch == successor
    wait(node, 10_000, 1, 3)
    assert register(node, 2, process=2) > successor  # nobody hears the successor any more


def test_the_controllers_own_broker_needs_no_heartbeats() -> None:
    node = cluster()
    node.controller.membership.own_id = 1
    beat(node, 1)
    wait(node, 20_000, 2, 3)
    assert node.controller.image.brokers[1].live
    other = registration_of(node, 1, process=9)
    refused = answer(node, node.controller.membership.register_broker(other))
    assert refused.error_code == ErrorCode.DUPLICATE_BROKER_REGISTRATION


def test_preferred_leaders_return_after_a_while() -> None:
    node = cluster()
    wait(node, 10_000, 1, 3)
    beat(node, 2)
    epochs = partition(node).leader_epoch, partition(node).partition_epoch
    back = node.controller.latest.topics_by_name["t"].id
    caught_up = AlteredPartition(0, epochs[0], partition_epoch=epochs[1], new_isr=[3, 2])
    request = AlterPartitionRequest(3, node.controller.image.brokers[3].epoch, [AlteredTopic(back, [caught_up])])
    told = answer(node, node.controller.membership.alter_partition(request, 2))
    assert told.topics[0].partitions[0].isr == [3, 2]
    assert partition(node).leader == 3
    wait(node, 300_000, 1, 2, 3)
    assert partition(node).leader == 2


def test_producer_ids_are_given_once() -> None:
    node = cluster()
    membership = node.controller.membership
    brokers = node.controller.image.brokers
    blocks = [
        answer(node, membership.allocate_producer_ids(AllocateProducerIdsRequest(id, brokers[id].epoch)))
        for id in (2, 3)
    ]
    assert [(block.producer_id_start, block.producer_id_len) for block in blocks] == [(0, 1000), (1000, 1000)]
    stale = membership.allocate_producer_ids(AllocateProducerIdsRequest(2, 1))
    assert answer(node, stale).error_code == ErrorCode.STALE_BROKER_EPOCH


@pytest.mark.parametrize("active", [True, False])
def test_only_the_active_controller_decides(active: bool) -> None:
    node = cluster()
    if not active:
        node.controller.writer.follow(9, 2)
    membership = node.controller.membership
    codes = {
        answer(node, each).error_code
        for each in (
            membership.register_broker(registration_of(node, 5)),
            membership.register_controller(ControllerRegistrationRequest(5)),
        )
    }
    assert codes == {ErrorCode.NONE if active else ErrorCode.NOT_CONTROLLER}
    codes = {
        answer(node, each).error_code
        for each in (
            membership.alter_partition(AlterPartitionRequest(2, 0), 3),
            membership.assign_replicas(AssignReplicasToDirsRequest(2, 0)),
            membership.allocate_producer_ids(AllocateProducerIdsRequest(2, 0)),
        )
    }
    assert codes == {ErrorCode.STALE_BROKER_EPOCH if active else ErrorCode.NOT_CONTROLLER}
    node.controller.tick()


def test_a_broker_whose_process_has_ended_is_fenced_at_once() -> None:
    node = cluster()
    links = FakeLinks()
    membership = node.controller.membership
    membership.own_id = 1
    membership.liveness_probe = LivenessProbe(links, "PLAINTEXT", "localhost", membership.fence)
    two = BrokerEpoch(2, node.controller.image.brokers[2].epoch)
    membership.connection_lost(BrokerEpoch(2, 1))
    assert not links.sent  # an earlier start of it
    membership.connection_lost(two)
    links.answer(RequestFailure.REFUSED)
    node.log.sync()
    assert partition(node).leader == 3
    node.controller.writer.follow(9, 2)
    membership.connection_lost(two)
    assert not links.sent
    node.controller.writer.lead(10)  # a new controller asks every live broker, but not itself
    assert [sent.to.port for sent in links.sent] == [9095]


def test_the_late_heartbeat_of_an_ended_process_brings_nothing_back() -> None:
    """Else clients are sent to it for a whole session; and when its successor ends, nobody looks at once."""
    node, links = watched()
    membership = node.controller.membership
    two = BrokerEpoch(2, node.controller.image.brokers[2].epoch)
    membership.connection_lost(two)
    links.answer(RequestFailure.REFUSED)
    node.log.sync()
    assert beat(node, 2).is_fenced
    assert not node.controller.image.brokers[2].live
    register(node, 2, process=2)
    beat(node, 2)
    membership.connection_lost(BrokerEpoch(2, node.controller.image.brokers[2].epoch))
    assert len(links.sent) == 1


def test_a_broker_whose_address_refuses_returns_with_its_second_heartbeat() -> None:
    node, links = watched()
    membership = node.controller.membership
    membership.connection_lost(BrokerEpoch(2, node.controller.image.brokers[2].epoch))
    links.answer(RequestFailure.REFUSED)
    node.log.sync()
    beat(node, 2)
    assert not beat(node, 2).is_fenced
    assert node.controller.image.brokers[2].live


def test_a_crash_notice_does_not_count_as_a_heartbeat_of_the_broker() -> None:
    """Else its address would count as one that misleads."""
    node, links = watched()
    membership = node.controller.membership
    two = BrokerEpoch(2, node.controller.image.brokers[2].epoch)
    membership.connection_lost(two)
    links.answer(RequestFailure.REFUSED)
    node.log.sync()
    assert answer(node, membership.heartbeat(BrokerHeartbeatRequest(*two, two.epoch, want_fence=True))).is_fenced
    assert beat(node, 2).is_fenced  # was on its way


def watched() -> tuple[Node, FakeLinks]:
    node = cluster()
    links = FakeLinks()
    membership = node.controller.membership
    membership.own_id = 1
    membership.liveness_probe = LivenessProbe(links, "PLAINTEXT", "localhost", membership.fence)
    return node, links


def test_a_hung_broker_loses_leadership_but_is_not_fenced() -> None:
    node, links = watched()
    wait(node, 2000, 3)
    assert not links.sent
    wait(node, 500, 3)
    assert [sent.to.port for sent in links.sent] == [9094]
    links.answer(RequestFailure.TIMED_OUT)
    node.log.sync()
    assert (partition(node).leader, partition(node).isr) == (3, (3,))
    assert node.controller.image.brokers[2].live


def test_a_new_controller_probes_brokers_even_if_the_silence_limit_is_off() -> None:
    """Who ended together with the last controller is found by that."""
    node, links = watched()
    membership = node.controller.membership
    membership._config = replace(membership._config, silence_max_ms=0)
    node.controller.writer.follow(9, 2)
    node.controller.writer.lead(10)
    assert [sent.timeout_ms for sent in links.sent] == [PROBE_TIMEOUT_MS] * 2
    links.answer(RequestFailure.TIMED_OUT)
    node.log.sync()
    assert partition(node).leader == 2


def test_a_heartbeat_during_the_probe_keeps_the_leader() -> None:
    node, links = watched()
    wait(node, 2500, 3)
    beat(node, 2)
    links.answer(RequestFailure.TIMED_OUT)
    node.log.sync()
    assert partition(node).leader == 2


def test_a_new_controller_waits_a_whole_session_before_it_fences() -> None:
    node = cluster()
    node.controller.writer.follow(9, 2)
    node.clock.advance(60_000)
    node.controller.writer.lead(10)
    wait(node, 9_000)
    assert len(node.controller.image.live_brokers()) == 3
    wait(node, 1_000, 1)
    assert [broker.id for broker in node.controller.image.live_brokers()] == [1]


def returning() -> tuple[Node, Deferred]:
    """Broker 2 is back. It is the only one with many partitions, which it takes up in slices; the first has passed."""
    node = cluster()
    turns = Deferred()
    assignments = [(index, [2]) for index in range(2 * CHANGES_PER_SLICE + 1)]
    answer(node, node.controller.create_topics([NewTopic("large", assignments=assignments)]))
    wait(node, 10_000, 1, 3)
    assert node.controller.image.brokers[2].fenced
    node.controller.membership.defer = turns
    image = node.controller.latest
    node.controller.membership.heartbeat(BrokerHeartbeatRequest(2, image.brokers[2].epoch, image.offset))
    assert len(turns.calls) == 1
    return node, turns


def test_a_broker_that_ends_while_it_takes_up_partitions_is_fenced() -> None:
    """Its connection closes once: nobody would look for it again."""
    node, turns = returning()
    two = BrokerEpoch(2, node.controller.latest.brokers[2].epoch)
    node.controller.membership.fence(two)
    turns.run()
    node.log.sync()
    assert node.controller.image.brokers[2].fenced
    assert {each.leader for each in node.controller.image.topics_by_name["large"].partitions} == {NO_LEADER}


def test_a_broker_that_starts_again_while_it_takes_up_partitions_is_registered() -> None:
    """What the new process gives up is not taken up for the old one again."""
    node, turns = returning()
    before = node.controller.latest.brokers[2].epoch
    waiting = node.controller.membership.register_broker(registration_of(node, 2, process=2))
    for _ in range(20):
        if turns.calls:
            turns.calls.pop(0)()
    assert not turns.calls
    assert answer(node, waiting).broker_epoch > before
    assert {each.leader for each in node.controller.image.topics_by_name["large"].partitions} == {NO_LEADER}


def test_a_new_controller_goes_on_where_a_broker_was_taking_up_partitions() -> None:
    """It counts as live already: no heartbeat of it leads to elections any more."""
    node, _ = returning()
    node.log.sync()
    assert node.controller.image.brokers[2].live
    node.controller.writer.follow(9, 2)
    node.controller.writer.lead(10)
    wait(node, 1000, 1, 2, 3)
    assert {each.leader for each in node.controller.image.topics_by_name["large"].partitions} == {2}


def test_a_broker_leaves_though_the_voters_have_changed() -> None:
    """The last record of the log is the quorum's own: no metadata comes that the others could wait for."""
    node = cluster()
    beat(node, 2, want_shut_down=True)
    node.controller.writer.follow(9, 2)
    node.controller.writer.lead(10)
    voters = to_record(node.quorum.voters)
    node.quorum.append_control([(ControlType.KRAFT_VOTERS, voters)])
    node.log.sync()
    beat(node, 2, want_shut_down=True)
    beat(node, 1)
    beat(node, 3)
    assert beat(node, 2, want_shut_down=True).should_shut_down


def test_an_internal_topic_that_is_made_while_a_broker_is_down_has_a_replica_there() -> None:
    """Nobody would add one later."""
    node = cluster()
    wait(node, 10_000, 1, 3)
    answer(node, node.controller.ensure_topics(["__consumer_offsets"]))
    made = node.controller.image.topics_by_name["__consumer_offsets"].partitions
    assert {(frozenset(each.replicas), frozenset(each.isr)) for each in made} == {
        (frozenset({1, 2, 3}), frozenset({1, 3}))
    }
