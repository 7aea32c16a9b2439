"""Which copies the balancer's throttle applies to, and at which rate."""

from types import SimpleNamespace

from moldau.core.protocol.stored.metadata import MoveDetails
from moldau.core.replication.move_throttle import MoveThrottle
from tests.support.metadata.moves import cluster, moved

KEY = (b"id", 0)
REPLICA = SimpleNamespace(topic_id=b"id", index=0)


def throttle_of(node_id, details):
    throttle = MoveThrottle(node_id)
    throttle.set_rate(1000)
    throttle.note(KEY, moved(cluster(t=[[1, 2]]), [1, 3], details).partition("t", 0))
    return throttle


def test_only_the_new_replica_is_throttled_and_its_traffic_is_added():
    leader, new = (throttle_of(node_id, MoveDetails(6, "why", traffic=500)) for node_id in (1, 3))
    assert (leader.of(REPLICA, 3).rate, new.of(REPLICA, 3).rate, leader.of(REPLICA, 2)) == (1000, 1500, None)
    leader.note(KEY, None)
    assert leader.of(REPLICA, 3) is None


def test_a_leader_also_sends_what_is_produced_meanwhile():
    leader = throttle_of(1, MoveDetails(6, "why"))
    log = SimpleNamespace(end_mark=0, bytes_since=lambda mark: log.end_mark - mark)
    replica = SimpleNamespace(**vars(REPLICA), log=log)
    leader.allow_produced(replica, 0)
    leader.of(replica, 3).record(50_000, 0)
    log.end_mark = 49_000
    leader.allow_produced(replica, 0)
    assert (leader.of(replica, 3).exceeded(900), leader.of(replica, 3).exceeded(1000)) == (True, False)


def test_an_operators_move_is_not_throttled():
    assert throttle_of(1, None).of(REPLICA, 3) is None


def test_the_start_of_another_move_does_not_forgive_copied_bytes():
    new = throttle_of(3, MoveDetails(6, "why", traffic=500))
    new.of(REPLICA, 3).record(1_000_000, 0)
    new.note((b"other", 0), new.moves[KEY])
    assert new.of(REPLICA, 3).exceeded(10_000)
