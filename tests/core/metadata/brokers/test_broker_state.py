"""What a broker becomes by its heartbeats."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.brokers import broker_state
from moldau.core.metadata.brokers.broker_state import BrokerControlState, MetadataOffsets
from moldau.core.metadata.brokers.heartbeat_manager import BrokerSession
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.partitions.partition_change import default_settings
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from tests.support.metadata.images import DIRECTORY, replayed, transition_records, with_brokers, with_topics

OTHER = b"o" * 16


def cluster() -> MetadataImage:
    """Brokers 1 and 2; topic t is led by 1."""
    return with_topics(NewTopic("t", assignments=[(0, [1, 2])]), image=with_brokers((1, 2)))


def become(image: MetadataImage, state: BrokerControlState, broker_id: int = 1) -> MetadataImage:
    records = list(transition_records(image, broker_id, state, default_settings))
    return replayed(image, records) if records else image


def beat(
    image: MetadataImage, offset: int = 1000, session: BrokerSession | None = None, lowest: int = 0, **wants: bool
) -> BrokerControlState:
    request = BrokerHeartbeatRequest(1, image.brokers[1].epoch, offset, **wants)
    return broker_state.next_state(image, request, session or BrokerSession(0), MetadataOffsets(lowest, 500))


def test_a_fenced_broker_serves_once_it_has_its_registration() -> None:
    fenced = become(cluster(), BrokerControlState.FENCED)
    epoch = fenced.brokers[1].epoch
    assert broker_state.state_of(fenced.brokers[1]) is BrokerControlState.FENCED
    assert beat(fenced, epoch - 1) is BrokerControlState.FENCED
    assert beat(fenced, epoch, want_fence=True) is BrokerControlState.FENCED
    assert beat(fenced, epoch) is BrokerControlState.UNFENCED
    assert beat(fenced, epoch, want_shut_down=True) is BrokerControlState.SHUTDOWN_NOW


def test_a_broker_shuts_down_once_its_leadership_has_moved() -> None:
    image = cluster()
    assert beat(image) is BrokerControlState.UNFENCED
    assert beat(image, want_fence=True) is BrokerControlState.FENCED
    assert beat(image, want_fence=True, want_shut_down=True) is BrokerControlState.SHUTDOWN_NOW
    assert beat(image, want_shut_down=True) is BrokerControlState.CONTROLLED_SHUTDOWN
    leaving = become(image, BrokerControlState.CONTROLLED_SHUTDOWN)
    partition = leaving.topics_by_name["t"].partitions[0]
    assert (partition.leader, partition.isr) == (2, (2,))
    assert broker_state.state_of(leaving.brokers[1]) is BrokerControlState.CONTROLLED_SHUTDOWN
    since = BrokerSession(0, leaving_since=600)
    assert (
        beat(leaving, session=since, lowest=599, want_shut_down=True) is BrokerControlState.CONTROLLED_SHUTDOWN
    )  # broker 2 does not know yet
    assert beat(leaving, session=since, lowest=600, want_shut_down=True) is BrokerControlState.SHUTDOWN_NOW


def test_a_broker_that_leads_nothing_may_go_at_once() -> None:
    image = cluster()
    request = BrokerHeartbeatRequest(2, image.brokers[2].epoch, 1000, want_shut_down=True)
    assert (
        broker_state.next_state(image, request, BrokerSession(0), MetadataOffsets(0, 500))
        is BrokerControlState.SHUTDOWN_NOW
    )


@pytest.mark.parametrize("state", [BrokerControlState.FENCED, BrokerControlState.SHUTDOWN_NOW])
def test_fencing_removes_a_broker_from_the_isr_and_leadership(state: BrokerControlState) -> None:
    image = become(cluster(), state)
    partition = image.topics_by_name["t"].partitions[0]
    assert (partition.leader, partition.isr) == (2, (2,))
    assert image.brokers[1].fenced
    assert become(image, state) is image  # once is enough
    assert become(image, BrokerControlState.UNFENCED).brokers[1].live


def test_a_stale_or_unknown_broker_epoch_is_rejected() -> None:
    image = cluster()
    assert broker_state.epoch_problem(image, 1, image.brokers[1].epoch) is None
    for broker_id, epoch in ((1, 999), (9, 1)):
        refused = broker_state.epoch_problem(image, broker_id, epoch)
        assert refused is not None
        assert refused.code == ErrorCode.STALE_BROKER_EPOCH


def test_heartbeats_report_offline_and_cordoned_directories() -> None:
    image = cluster()
    request = BrokerHeartbeatRequest(1, image.brokers[1].epoch, offline_log_dirs=[DIRECTORY, OTHER])
    lost = replayed(image, list(broker_state.directory_records(image, request, default_settings)))
    assert lost.topics_by_name["t"].partitions[0].leader == 2
    request = BrokerHeartbeatRequest(1, image.brokers[1].epoch, cordoned_log_dirs=[DIRECTORY])
    cordoned = replayed(image, list(broker_state.directory_records(image, request, default_settings)))
    assert not cordoned.brokers[1].accepts_new_replicas
    assert list(broker_state.directory_records(cordoned, request, default_settings)) == []
