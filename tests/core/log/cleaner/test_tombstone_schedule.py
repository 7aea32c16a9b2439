"""An idle log with a `max.compaction.lag.ms` loses its deleted keys."""

from dataclasses import replace

import pytest

from tests.support.log.compactor import COMPACTED, Compactor

LAG_MS = 100_000


def keys_after(compactor, ms):
    compactor.rig.clock.advance(ms)
    compactor.run()
    return [record.key for record in compactor.records()]


def with_compacted_tombstone(retention_ms):
    compactor = Compactor(replace(COMPACTED, max_compaction_lag_ms=LAG_MS, delete_retention_ms=retention_ms))
    compactor.append([(b"kept", b"value"), (b"deleted", b"value"), (b"deleted", None)])
    compactor.rig.settle()
    assert keys_after(compactor, LAG_MS) == [b"kept", b"deleted"]
    return compactor


@pytest.mark.parametrize("retention_ms", [LAG_MS // 7, 3 * LAG_MS])
def test_one_further_round_removes_the_tombstones(retention_ms):
    compactor = with_compacted_tombstone(retention_ms)
    pause_ms = max(LAG_MS, retention_ms)
    assert keys_after(compactor, pause_ms // 2) == [b"kept", b"deleted"]
    assert keys_after(compactor, pause_ms // 2) == [b"kept"]
    assert keys_after(compactor, 10 * pause_ms) == [b"kept"]
    assert len(compactor.child.jobs) == 2


def test_restarts_do_not_postpone_the_round():
    compactor = with_compacted_tombstone(LAG_MS // 7)
    for _ in range(2):
        compactor.restart_cleaner()
        keys_after(compactor, LAG_MS // 2)
    assert keys_after(compactor, 0) == [b"kept"]


def test_a_tombstone_keeps_its_delete_horizon_and_is_removed_after_it():
    compactor = with_compacted_tombstone(2 * LAG_MS)
    compactor.log().config = replace(compactor.config, delete_retention_ms=0)
    assert keys_after(compactor, LAG_MS) == [b"kept", b"deleted"]
    assert keys_after(compactor, LAG_MS) == [b"kept"]


def test_a_log_without_a_lag_is_not_compacted_again():
    compactor = with_compacted_tombstone(0)
    compactor.log().config = COMPACTED
    assert keys_after(compactor, 10 * COMPACTED.delete_retention_ms) == [b"kept", b"deleted"]
