"""The active controller compares the log ends of restarted replicas before one of them leads."""

from __future__ import annotations

import pytest

from moldau.core.log.config import LogConfig
from moldau.core.metadata.brokers.heartbeat_manager import BrokerEpoch
from moldau.core.metadata.features import LOG_ENDS, SUPPORTED
from moldau.core.metadata.image.metadata_image import NO_LEADER, PartitionImage
from moldau.core.metadata.partitions.leader_elections import ElectionType
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.broker_heartbeat import UNUSABLE_LOG, EpochStart, ReplicaLogEnd
from moldau.core.protocol.messages.broker_registration import Feature
from tests.support.metadata.broker_requests import beat, registration_of
from tests.support.metadata.handler_context import answer, started

WAIT_MS = 30_000


class PowerCut:
    """Brokers 2, 3 and 4 have one partition, and went down together. 3 and 4 are eligible."""

    def __init__(self, *, old_release: tuple[int, ...] = ()) -> None:
        self.node = node = started(topics=LogConfig(min_insync_replicas=2))
        node.controller.membership.own_id = 1
        self.old_release = old_release
        self.running: dict[int, list[ReplicaLogEnd]] = {}
        for broker_id in (2, 3, 4):
            self.register(broker_id, process=1)
            beat(node, broker_id)
        topic = NewTopic("t", assignments=[(0, [2, 3, 4])])
        answer(node, node.controller.create_topics([topic]))
        for broker_id in (2, 3, 4):
            node.controller.membership.fence(BrokerEpoch(broker_id, node.controller.latest.brokers[broker_id].epoch))
        node.log.sync()
        assert (self.partition.leader, self.partition.eligible) == (NO_LEADER, (3, 4))

    @property
    def partition(self) -> PartitionImage:
        return self.node.controller.latest.topics_by_name["t"].partitions[0]

    def register(self, broker_id: int, process: int) -> None:
        features = SUPPORTED if broker_id in self.old_release else {**SUPPORTED, **LOG_ENDS}
        request = registration_of(self.node, broker_id, process)
        request.features = [Feature(name, *levels) for name, levels in features.items()]
        assert answer(self.node, self.node.controller.membership.register_broker(request)).error_code == 0

    def returns(self, broker_id: int, end_offset: int, epochs: tuple = ((0, 0),), **more) -> int:
        """A broker restarts and reports its log. Returns the leader."""
        self.register(broker_id, process=2)
        topic_id = self.node.controller.latest.topics_by_name["t"].id
        fields = {"leader_epoch": self.partition.leader_epoch, "epochs": [EpochStart(*entry) for entry in epochs]}
        end = ReplicaLogEnd(topic_id, 0, end_offset=end_offset, **{**fields, **more})
        self.running[broker_id] = [] if broker_id in self.old_release else [end]
        beat(self.node, broker_id, log_ends=self.running[broker_id])
        return self.partition.leader

    def wait(self, ms: int) -> int:
        for _ in range(ms // 1000):
            self.node.clock.advance(1000)
            self.node.controller.tick()
            for broker_id, ends in self.running.items():
                beat(self.node, broker_id, log_ends=ends)
        return self.partition.leader


def test_the_longest_eligible_log_leads_once_all_eligible_replicas_are_back() -> None:
    cut = PowerCut()
    assert cut.returns(3, 10) == NO_LEADER
    assert cut.wait(WAIT_MS - 1000) == NO_LEADER
    assert cut.returns(4, 20) == 4
    assert (cut.partition.isr, cut.partition.eligible, cut.partition.recovery_state) == ((4,), (3,), 0)


def test_equal_logs_lead_in_the_order_of_the_replicas() -> None:
    cut = PowerCut()
    cut.returns(4, 20)
    assert cut.returns(3, 20) == 3


def test_the_wait_for_an_absent_replica_is_bounded_and_its_end_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    cut = PowerCut()
    cut.returns(3, 10)
    assert cut.wait(WAIT_MS) == 3
    assert "broker 2, 4 did not return within 30000 ms (moldau.leader.recovery.wait.ms)" in caplog.text
    assert cut.node.controller.writer.unclean_elections == 1


def test_a_replica_that_has_not_crashed_leads_at_once() -> None:
    assert PowerCut().returns(4, 10, confirmed=True) == 4


def test_a_broker_of_an_earlier_release_leads_as_before() -> None:
    assert PowerCut(old_release=(4,)).returns(4, 10) == 4


@pytest.mark.parametrize(
    ("epochs", "leader"),
    [
        pytest.param(((0, 0),), 2, id="it has more of the same epoch"),
        pytest.param(((0, 0), (1, 10)), 2, id="it continues in a later epoch"),
        pytest.param(((0, 0), (1, 9)), 3, id="it has another record at the last offset"),
        pytest.param(((1, 15),), 3, id="its oldest records were deleted"),
    ],
)
def test_a_replica_that_is_not_eligible_leads_only_if_it_contains_the_eligible_log(epochs: tuple, leader: int) -> None:
    cut = PowerCut()
    assert cut.returns(2, 20, epochs) == NO_LEADER
    assert cut.returns(3, 10) == NO_LEADER
    assert cut.returns(4, 8) == leader
    assert cut.node.controller.writer.unclean_elections == 0


def test_no_wait_makes_a_replica_lead_if_no_eligible_one_is_back() -> None:
    cut = PowerCut()
    cut.returns(2, 20)
    assert cut.wait(2 * WAIT_MS) == NO_LEADER


@pytest.mark.parametrize("report", [{"end_offset": 30, "damaged": True}, {"end_offset": UNUSABLE_LOG}])
def test_a_replica_that_knows_of_damage_gives_way(report: dict) -> None:
    cut = PowerCut()
    cut.returns(2, 5)
    cut.returns(3, **report)
    assert cut.returns(4, 20) == 4


def test_a_report_from_an_earlier_leader_epoch_is_ignored() -> None:
    cut = PowerCut()
    cut.returns(3, 10)
    assert cut.returns(4, 20, leader_epoch=0) == NO_LEADER


def test_an_operator_ends_the_wait_and_gets_the_best_log() -> None:
    cut = PowerCut()
    cut.returns(3, 10)
    cut.returns(2, 20)
    answer(cut.node, cut.node.controller.elect_leaders(None, ElectionType.UNCLEAN))
    assert cut.partition.leader == 2
