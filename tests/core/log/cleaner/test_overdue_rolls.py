"""An idle log loses its deleted values after `max.compaction.lag.ms`."""

from dataclasses import replace

import pytest

from moldau.core.log.config import PAGE_CACHE
from tests.support.log.compactor import COMPACTED, Compactor

LAG_MS = 60_000


def write_and_delete(compactor, key):
    compactor.append([(key, b"secret"), (key, None)])
    compactor.rig.settle()


def values_after(compactor, ms):
    compactor.rig.clock.advance(ms)
    compactor.run()
    return [record.value for record in compactor.records() if record.value]


@pytest.mark.parametrize("durability", [COMPACTED.durability, PAGE_CACHE])
def test_an_idle_segment_is_compacted_once_per_lag(durability):
    compactor = Compactor(replace(COMPACTED, max_compaction_lag_ms=LAG_MS, durability=durability))
    for key in (b"recent timestamp", b"old timestamp"):  # all records have the same timestamp
        write_and_delete(compactor, key)
        assert values_after(compactor, LAG_MS // 2) == [b"secret"]
        assert values_after(compactor, LAG_MS // 2) == []


@pytest.mark.parametrize("changes", [{}, {"cleanup_policy": ("delete",), "max_compaction_lag_ms": LAG_MS}])
def test_other_logs_keep_their_active_segment(changes):
    compactor = Compactor(replace(COMPACTED, **changes))
    write_and_delete(compactor, b"key")
    assert values_after(compactor, 2 * LAG_MS) == [b"secret"]
    assert len(compactor.log().segments) == 1
