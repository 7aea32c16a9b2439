"""What a leader does with a manifest that differs from its log: after another leader's expiry, or a takeover."""

from __future__ import annotations

from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.remote.manifest import Manifest, RemoteSegment
from moldau.core.log.remote.planning import expired_offset, forked
from tests.support.log.log_rig import LogRig, append


def tiered_log(local_start: int, earliest: int = 0, **config: int) -> PartitionLog:
    """Offsets 0 to 29 in epoch 1, each in a segment of its own."""
    rig = LogRig(defaults=LogConfig(remote_storage_enable=True, **config))
    log = rig.log()
    for _ in range(30):
        append(log, [b"value"], epoch=1)
        rig.settle()
        log.roll_soon()
        rig.settle()
    log.drop_local_copies(local_start)
    log.advance_start_offset(earliest)
    return log


def manifest(*epochs: tuple[int, int]) -> Manifest:
    segments = (
        RemoteSegment(
            name=f"s{base}",
            base_offset=base,
            end_offset=base + 10,
            size=1,
            max_timestamp=1,
            uploaded_ms=1,
            index_crc32c=1,
            anchor=7,
            producers_of="id",
        )
        for base in (0, 10, 20)
    )
    return Manifest("orders", 1, {}, epochs=epochs, segments=tuple(segments), kept=("earlier",))


def test_a_new_leader_deletes_its_local_copies_of_what_the_previous_one_let_expire() -> None:
    log = tiered_log(local_start=10)
    emptied = Manifest("orders", 1, {}, start_offset=20)
    assert expired_offset(log, emptied, now_ms=0) == 20
    log.replica.mark_replicated(15)
    assert expired_offset(log, emptied, now_ms=0) == 15


def test_retention_bytes_counts_an_uploaded_segment_once_while_it_is_also_local() -> None:
    uploaded = manifest((1, 0))
    log = tiered_log(local_start=0, retention_bytes=2 * uploaded.segments[0].size)
    assert expired_offset(log, uploaded, now_ms=0) == 10


def test_the_segments_below_the_local_log_stay_and_the_others_are_kept_aside() -> None:
    before = manifest((1, 0), (2, 10))
    after = forked(before, tiered_log(local_start=10))
    assert (after.segments, after.epochs, after.kept) == (before.segments[:1], ((1, 0),), ("earlier", "s10", "s20"))


def test_a_segment_that_reaches_into_the_local_log_is_shortened_and_loses_its_producers() -> None:
    after = forked(manifest((1, 0), (2, 17)), tiered_log(local_start=15))
    last = after.segments[-1]
    assert (last.name, last.end_offset, last.anchor, last.producers_of) == ("s10", 15, 0, "")
    assert after.epochs == ((1, 0),)


def test_nothing_stays_if_the_remote_part_has_another_epoch() -> None:
    after = forked(manifest((0, 0)), tiered_log(local_start=15, earliest=3))
    assert (after.segments, after.epochs, after.start_offset) == ((), (), 3)
    assert after.kept == ("earlier", "s0", "s10", "s20")


def test_nothing_stays_if_the_whole_log_is_local() -> None:
    after = forked(manifest((1, 0)), tiered_log(local_start=0, earliest=4))
    assert (after.segments, after.start_offset, after.end_offset) == ((), 4, 4)
