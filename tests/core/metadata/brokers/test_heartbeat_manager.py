"""Brokers that are heard of, and those that are not."""

from __future__ import annotations

from moldau.core.metadata.brokers.heartbeat_manager import PAUSE_THRESHOLD_MS, BrokerEpoch, BrokerHeartbeatManager
from tests.support.metadata.images import with_brokers

ONE = BrokerEpoch(1, 10)
TWO = BrokerEpoch(2, 20)


def waited(sessions: BrokerHeartbeatManager, begin_ms: int, end_ms: int) -> list[BrokerEpoch]:
    """Who expires while somebody looks several times a second."""
    gone: list[BrokerEpoch] = []
    for now_ms in range(begin_ms, end_ms + 1, 100):
        for broker in sessions.expired(now_ms):
            sessions.end(broker)
            gone.append(broker)
    return gone


def test_a_session_ends_when_its_time_is_over() -> None:
    sessions = BrokerHeartbeatManager(9000)
    sessions.record_heartbeat(ONE, 5, 0)
    sessions.record_heartbeat(TWO, 5, 4000)
    assert waited(sessions, 0, 9000) == []
    assert sessions.valid(ONE, 9000)
    assert not sessions.valid(ONE, 9001)
    assert waited(sessions, 9100, 13_000) == [ONE]
    assert waited(sessions, 13_100, 14_000) == [TWO]


def test_another_start_of_a_broker_has_no_session_yet() -> None:
    sessions = BrokerHeartbeatManager(9000)
    sessions.record_heartbeat(ONE, 5, 0)
    assert not sessions.valid(BrokerEpoch(1, 11), 0)


def test_a_pause_of_the_controller_does_not_expire_sessions() -> None:
    """The process was stopped: the heartbeats of those 60 seconds are still in the sockets."""
    sessions = BrokerHeartbeatManager(9000)
    sessions.record_heartbeat(ONE, 5, 0)
    assert waited(sessions, 0, 1000) == []
    assert sessions.expired(61_000) == []
    assert waited(sessions, 61_000, 61_000 + 8000 - PAUSE_THRESHOLD_MS) == []
    assert waited(sessions, 69_000, 71_000) == [ONE]


def test_a_new_controller_gives_live_brokers_a_whole_session() -> None:
    image = with_brokers((1, 2))
    sessions = BrokerHeartbeatManager(9000)
    sessions.start_all(image, 50_000)
    assert sessions.valid(BrokerEpoch(1, image.brokers[1].epoch), 59_000)
    assert sessions.lowest_offset(image) == -1
    for broker in image.brokers.values():
        sessions.record_heartbeat(BrokerEpoch(broker.id, broker.epoch), 10 + broker.id, 50_000)
    assert sessions.lowest_offset(image) == 11
    assert BrokerHeartbeatManager(9000).lowest_offset(image) is None
