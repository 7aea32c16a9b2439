"""Which follower a recovered leader hands over to. `test_repairs.py` runs the handover in a simulated cluster."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.log.log_state import ReplicaState
from moldau.core.replication.isr.handover import is_successor


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, True),
        ({"offset": 10}, False),  # it is not longer
        ({"last_epoch": 4}, False),  # its records may have replaced committed ones
        ({"last_epoch": 4, "eligible": (2,)}, True),
        ({"last_epoch": 4, "end": 0, "recovered_end": 0}, True),
        ({"recovered_end": 9}, False),  # the leader has appended since
        ({"recovered_end": -1}, False),  # it had shut down cleanly
        ({"isr": (1, 3)}, True),  # broker 3 has copied the short log meanwhile
        ({"isr": (1, 2)}, False),
        ({"lost": (2,)}, False),
        ({"durable": False}, False),
    ],
)
def test_only_a_durable_follower_with_a_longer_intact_log_succeeds_the_leader(
    changes: dict[str, Any], expected: bool
) -> None:
    usual = {"offset": 15, "last_epoch": 3, "end": 10, "recovered_end": 10, "durable": True}
    case: Any = SimpleNamespace(**{**usual, "isr": (1,), "eligible": (), "lost": (), "followers": (2, 3), **changes})
    log = SimpleNamespace(
        durable=case.durable,
        end_offset=case.end,
        replica=ReplicaState(recovered_end=case.recovered_end),
        end_offset_for=lambda _epoch, _current: (3, case.end),
    )
    partition: Any = SimpleNamespace(log=log, in_sync=case, leader_epoch=5)
    assert is_successor(partition, case, 2, case.offset, case.last_epoch) is expected
