"""How far a log still has the records that a stored state refers to."""

from types import SimpleNamespace

import pytest

from moldau.core.coordinators.share.state import LogEpoch
from moldau.core.server.share.share_partition import SharePartition
from tests.support.log.log_rig import LogRig, append


@pytest.mark.parametrize(("is_compacted", "known_end"), [(True, 3), (False, 2)])
def test_an_unknown_epoch_counts_as_lost_only_if_other_records_have_its_offsets(is_compacted, known_end):
    rig = LogRig()
    log = rig.log()
    append(log, [b"a", b"b"], 0)
    if is_compacted:
        log.end_offset = 3  # as after replicating a gap
    else:
        append(log, [b"other"], 0)
    append(log, [b"d"], 2)
    rig.settle()
    share = SimpleNamespace(partition=SimpleNamespace(log=log, leader_epoch=2, end_offset=log.end_offset))
    assert SharePartition._known_end(share, LogEpoch(1, 2)) == known_end
