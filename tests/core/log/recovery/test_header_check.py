"""Recovery notices a corrupt leader epoch, which no CRC covers."""

from __future__ import annotations

import pytest

from moldau.core.log.segments.damage import DamageKind
from tests.support.log.log_rig import LogRig, append

EPOCH_LOW_BYTE = 15


@pytest.mark.parametrize(("stored_epoch", "kind"), [(2, None), (3, DamageKind.TAIL), (1, DamageKind.TAIL)])
def test_a_leader_epoch_that_goes_back_marks_the_replica_as_damaged(stored_epoch: int, kind: DamageKind | None) -> None:
    rig = LogRig()
    for _ in range(3):
        append(rig.log(), [b"v"], epoch=2)
    rig.settle()
    segment, position = rig.log().position_of(1)
    content = bytearray(rig.disk.read_file(segment.path()))
    content[position + EPOCH_LOW_BYTE] = stored_epoch
    rig.disk.write_file(segment.path(), bytes(content))
    log = rig.crash().logs["orders", 0]
    assert (log.end_offset, log.damage and log.damage.kind) == (3, kind)
