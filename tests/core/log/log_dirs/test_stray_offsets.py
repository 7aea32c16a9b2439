"""A directory that is set aside as stray leaves nothing in the checkpoints."""

from __future__ import annotations

from tests.support.log.log_rig import LogRig, append


def test_a_new_log_does_not_inherit_the_start_offset_of_a_stray_one() -> None:
    rig = LogRig()
    append(rig.log(), [b"a", b"b", b"c"])
    rig.settle()
    rig.log().advance_start_offset(2)
    rig.settle()
    rig.directory.rename_stray(rig.log())
    append(rig.log(), [b"d", b"e", b"f", b"g"])
    rig.settle()
    rig.kill()
    assert (rig.log().start_offset, rig.log().end_offset) == (0, 4)
