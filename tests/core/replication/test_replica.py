"""What every replica tells of its log."""

from __future__ import annotations

from typing import Any

from moldau.core.log.config import PAGE_CACHE, LogConfig
from moldau.core.replication.replica import LocalReplica
from tests.support.log.log_rig import LogRig, append


class Waiter:
    def __init__(self, *, fails: bool = False) -> None:
        self.calls = 0
        self.fails = fails

    def advanced(self, partition: Any) -> None:
        self.calls += 1
        if self.fails:
            raise ValueError("this waiter is broken")


def test_the_end_of_a_replica_depends_on_its_durability() -> None:
    rig = LogRig()
    logs = rig.log(), rig.log("cached", config=LogConfig(durability=PAGE_CACHE))
    replicas = [LocalReplica(log, 3, internal=False) for log in logs]
    for log in logs:
        append(log, [b"value"])
    rig.turn()
    assert [replica.own_end for replica in replicas] == [0, 1]
    rig.settle()
    assert [replica.own_end for replica in replicas] == [1, 1]


def test_readers_of_committed_records_stop_at_the_first_open_transaction() -> None:
    rig = LogRig()
    log = rig.log()
    append(log, [b"plain"])
    replica = LocalReplica(log, 0, internal=False)
    replica.high_watermark = 1
    assert replica.last_stable_offset == 1
    log.producers.replay_txn_begin(producer_id=7, epoch=0, base_offset=0, timestamp=0)
    assert replica.last_stable_offset == 0


def test_a_failing_waiter_does_not_keep_others_from_being_notified() -> None:
    replica = LocalReplica(LogRig().log(), 0, internal=False)
    waiters = [Waiter(fails=True), Waiter()]
    for waiter in waiters:
        replica.waiters_of(-1)[waiter] = None
    replica.notify_fetchers()
    assert [waiter.calls for waiter in waiters] == [1, 1]
