"""A segment that goes from the middle of a compacted log while the broker is stopped."""

from __future__ import annotations

from moldau.core.base.files import unlink_all
from moldau.core.log.file_names import RECOVERY_POINTS_FILE, SEGMENTS_FILE, segment_paths
from moldau.core.log.recovery.segment_list import encode_segment_list, lost_segments, take_segment_list
from moldau.core.log.segments.damage import DamageKind, missing_records
from tests.support.log.compactor import Compactor
from tests.support.log.log_rig import ROOT


def compacted() -> Compactor:
    made = Compactor()
    made.fill(100, keys=70)
    made.run()
    return made


def test_gaps_from_compaction_are_no_damage_but_a_missing_segment_is() -> None:
    made = compacted()
    made.rig.shut_down()
    made.rig.open()
    log = made.log()
    assert log.damage is None
    assert not made.rig.disk.exists(f"{ROOT}/{SEGMENTS_FILE}")
    gone, following = (segment.base_offset for segment in log.segments[-3:-1])
    made.rig.shut_down()
    unlink_all(made.rig.disk, segment_paths(log.directory, gone))
    made.rig.open()
    assert made.log().damage == missing_records(DamageKind.GAP, gone, following)


def test_a_list_of_an_earlier_shutdown_is_ignored() -> None:
    made = compacted()
    disk = made.rig.disk
    content = encode_segment_list([made.log()], b"points")
    for points, expected in ((b"points", [("orders", 0)]), (b"later points", [])):
        disk.write_file(f"{ROOT}/{RECOVERY_POINTS_FILE}", points)
        disk.write_file(f"{ROOT}/{SEGMENTS_FILE}", content)
        assert list(take_segment_list(disk, ROOT)) == expected


def test_merged_segments_are_not_lost() -> None:
    listed = {0: 500, 10: 400, 20: 300}
    assert lost_segments(listed, {0: 650, 20: 300}) == []
    assert lost_segments(listed, {0: 500, 20: 300}) == [10]
