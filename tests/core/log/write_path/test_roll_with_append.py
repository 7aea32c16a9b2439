"""A roll that nobody's record has caused, followed by an append in the same loop turn."""

from tests.support.log.log_rig import LogRig, append


def test_the_first_record_of_the_new_segment_is_written() -> None:
    rig = LogRig()
    append(rig.log(), [b"first"])
    rig.settle()
    rig.log().roll_soon()
    append(rig.log(), [b"second"])
    rig.settle()
    rig.kill()
    assert [segment.base_offset for segment in rig.log().segments] == [0, 1]
    assert [b"second" in batch for batch in rig.log().batches(0, 2)] == [False, True]
