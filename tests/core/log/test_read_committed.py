"""A read_committed consumer gets exactly the committed records, or an error, whatever happened to a `.txnindex`."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import OsFiles
from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import RECOVERY_POINTS_FILE
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.transaction_index import ENTRY, decode_aborted, encode_aborted
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.log.read_committed import collect_aborted_transactions
from moldau.core.log.segments.log_segment import FileSlice, LogSegment
from moldau.core.offline.verify_repair import verify_partition
from moldau.core.protocol.batch import TRANSACTIONAL, read_batches
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import LogRig

# One batch per offset: a producer's record, or its (c)ommit or (a)bort marker. Producer 8 aborts across all segments.
STEPS = "8 7 7c 7 6 7 7a 6c 7 7 7c 6 6a 7 8 7c 8a 8 8c"
COMMITTED = [1, 4, 8, 9, 13, 17]
ONE_BATCH = 1
WHOLE_SEGMENT = 1 << 20


def stopped_broker() -> tuple[LogRig, dict[str, bytes]]:
    """A log directory after a clean shutdown, and its transaction indexes by path."""
    rig = LogRig(defaults=LogConfig(segment_bytes=400))
    log = rig.log()
    sequences = dict[int, int]()
    for step in STEPS.split():
        producer = int(step[0])
        if step[1:]:
            batch = build_marker((producer, 0), 0, rig.clock.wall_ms(), commit=step[1] == "c")
        else:
            sequences[producer] = sequences.get(producer, -1) + 1
            batch = make_batch([b"v"], sender=Sender(producer, 0, sequences[producer]), attributes=TRANSACTIONAL)
        assert isinstance(log.append(batch, 0, internal=bool(step[1:]), transactional=True), int)
    rig.shut_down()
    indexes = [segment.aborted.path for segment in log.segments if segment.aborted.entries]
    assert len(indexes) == 3
    return rig, {path: rig.disk.read_file(path) for path in indexes}


def consume(log: PartitionLog, offset: int, max_bytes: int) -> list[int]:
    """The offsets that a Kafka consumer delivers from `offset` on, until the log ends or a fetch fails."""
    delivered: list[int] = []
    while isinstance(piece := log.read(offset, max_bytes, upto=log.end_offset, at_least_one=True), FileSlice):
        try:
            pending = collect_aborted_transactions(log, offset, piece, log.end_offset)
            piece.verify()
        except CorruptData:
            break
        aborting: set[int] = set()
        for batch in read_batches(piece.read()):
            aborting.update(entry.producer_id for entry in pending if entry.first_offset <= batch.last_offset)
            pending = [entry for entry in pending if entry.first_offset > batch.last_offset]
            if STEPS.split()[batch.base_offset].endswith("a"):
                aborting.discard(batch.producer_id)
            elif not batch.is_control and batch.producer_id not in aborting:
                delivered.append(batch.base_offset)
            offset = batch.last_offset + 1
        piece.release()
    return delivered


def assert_right_or_rejected(rig: LogRig, offset: int, max_bytes: int) -> bool:
    """Start the broker and consume. Returns whether damage was reported."""
    rig.open()
    log = rig.log()
    expected = [committed for committed in COMMITTED if committed >= offset]
    delivered = consume(log, offset, max_bytes)
    assert delivered == (expected if log.damage is None else expected[: len(delivered)])
    assert log.damage is None or "the transaction index" in log.damage.reason
    return log.damage is not None


@pytest.mark.slow
@pytest.mark.parametrize("max_bytes", [ONE_BATCH, WHOLE_SEGMENT])
def test_intact_indexes_are_accepted_from_any_offset(max_bytes: int) -> None:
    for offset in range(len(STEPS.split())):
        assert not assert_right_or_rejected(stopped_broker()[0], offset, max_bytes)


@pytest.mark.parametrize("max_bytes", [ONE_BATCH, WHOLE_SEGMENT])
@pytest.mark.parametrize("bytes_left", [None, 0, ENTRY.size - 1])
@pytest.mark.parametrize("number", range(3))
def test_a_missing_or_shortened_index_is_reported(number: int, bytes_left: int | None, max_bytes: int) -> None:
    rig, indexes = stopped_broker()
    path = list(indexes)[number]
    rig.disk.unlink(path)
    if bytes_left is not None:
        rig.disk.write_file(path, indexes[path][:bytes_left])
    assert assert_right_or_rejected(rig, 0, max_bytes)


@pytest.mark.slow
@pytest.mark.parametrize(("offset", "max_bytes"), [(0, ONE_BATCH), (7, WHOLE_SEGMENT)])
def test_no_flipped_bit_of_an_index_changes_what_a_consumer_gets(offset: int, max_bytes: int) -> None:
    lowest_bytes = (1, 9, 17, 25, 33)  # of the version and the four numbers
    flips = [(at, bit) for at in lowest_bytes for bit in (1, 2, 4, 8, 16)] + [(at + 1, 128) for at in lowest_bytes[:-1]]
    for number in range(3):
        for at, bit in flips:
            rig, indexes = stopped_broker()
            path = list(indexes)[number]
            content = bytearray(indexes[path])
            content[at] ^= bit
            rig.disk.write_file(path, bytes(content))
            assert_right_or_rejected(rig, offset, max_bytes)


def test_a_range_is_checked_only_once() -> None:
    rig, _ = stopped_broker()
    assert_right_or_rejected(rig, 0, WHOLE_SEGMENT)
    log = rig.log()
    piece = log.read(0, WHOLE_SEGMENT, upto=log.end_offset, at_least_one=True)
    assert isinstance(piece, FileSlice)
    collect_aborted_transactions(log, 0, piece, log.end_offset)
    assert piece.unverified is None


def test_a_wrong_index_is_said_to_stop_only_read_committed_consumers(caplog: pytest.LogCaptureFixture) -> None:
    rig, indexes = stopped_broker()
    rig.disk.unlink(next(iter(indexes)))
    assert assert_right_or_rejected(rig, 0, WHOLE_SEGMENT)
    assert "read_committed consumers cannot read the rest of the segment" in caplog.text


@pytest.mark.parametrize("is_replaced", [True, False])
def test_a_missing_segment_is_logged_unless_compaction_replaced_it(
    is_replaced: bool, caplog: pytest.LogCaptureFixture
) -> None:
    rig, _ = stopped_broker()
    rig.open()
    log = rig.log()
    piece = log.read(0, WHOLE_SEGMENT, upto=log.end_offset, at_least_one=True)
    assert isinstance(piece, FileSlice)
    collect_aborted_transactions(log, 0, piece, log.end_offset)
    old = log.segments[1]
    rig.disk.unlink(old.path())
    if is_replaced:
        log.replace_segments([old], LogSegment(rig.disk, log.directory, old.base_offset))
    with pytest.raises(FileNotFoundError):
        piece.verify()
    piece.release()
    assert ("cannot be read" in caplog.text) is not is_replaced


@pytest.mark.parametrize("number", [1, 2])
def test_verify_names_only_the_index_that_contradicts_the_log(number: int, tmp_path: Path) -> None:
    rig, indexes = stopped_broker()
    directory = Path(next(iter(indexes))).parent
    (tmp_path / directory.name).mkdir()
    for name in (RECOVERY_POINTS_FILE, *(f"{directory.name}/{name}" for name in rig.disk.list(str(directory)))):
        (tmp_path / name).write_bytes(rig.disk.read_file(f"{directory.parent}/{name}"))
    copies = [tmp_path / directory.name / Path(path).name for path in indexes]
    harmless = [entry._replace(last_stable_offset=-1) for entry in decode_aborted(copies[0].read_bytes())]
    copies[0].write_bytes(encode_aborted(harmless))
    copies[number].unlink()
    report = verify_partition(str(tmp_path / directory.name), OsFiles())
    assert [problem.path for problem in report.problems] == [str(copies[number])]
