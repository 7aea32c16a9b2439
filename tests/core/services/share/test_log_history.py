"""How far a log still has the records that a stored state refers to."""

from types import SimpleNamespace

import pytest

from moldau.core.coordinators.share.state import LogEpoch
from moldau.core.services.share.share_partition import SharePartition
from tests.support.log.log_rig import LogRig, append


@pytest.mark.parametrize(("joined_epoch", "start"), [(0, 2), (1, 2), (2, 3), (-1, 3)])
def test_latest_skips_no_record_of_a_leader_that_came_after_the_first_member(joined_epoch, start):
    log = LogRig().log()
    append(log, [b"a", b"b"], 0)
    append(log, [b"c"], 2)
    share = SimpleNamespace(
        partition=SimpleNamespace(log=log, leader_epoch=2),
        _readable_end=lambda: 3,
        records=SimpleNamespace(settings=SimpleNamespace(share_auto_offset_reset="latest")),
    )
    assert SharePartition._initial_offset(share, joined_epoch) == start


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
