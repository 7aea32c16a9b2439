"""The time up to which a source partition has been read, and the messages that carry it."""

from moldau.streams.aggregation.partial.internal_formats import SourceTimes, encode_time
from moldau.streams.runtime.read_times import ReadTimes
from moldau.streams.state.formats.shuffle_format import decode_message
from moldau.streams.state.time_progress import TimeProgress

PLACE = ("sales", 0)


def time_at(times, position, end, fetched_ms):
    return dict(times.advance({PLACE: position}, {PLACE: (end, fetched_ms)})).get(PLACE)


def test_the_time_advances_although_a_partition_never_reaches_its_end():
    times = ReadTimes(0, once=False)
    fetches = (0, 10, 1500), (9, 20, 2500), (10, 30, 3500), (35, 40, 4500)
    assert [time_at(times, *fetch) for fetch in fetches] == [None, None, 1000, 3000]


def test_with_once_the_time_advances_only_while_records_arrive():
    times = ReadTimes(1200, once=True)
    assert time_at(times, position=0, end=0, fetched_ms=5000) == 1200
    times.input_ms = 6100
    assert time_at(times, position=0, end=0, fetched_ms=9000) == 6100


def test_progress_messages_end_with_the_time():
    sample = bytes.fromhex("98 04 00 01 05 06 c2 c2 07")
    times = SourceTimes()
    times.take(sample)
    assert times.progress() == TimeProgress(5, 6, read_ms=7)
    assert encode_time(0, 1, times.progress()) == sample
    assert decode_message(bytes.fromhex("97 02 00 00 01 94 05 06 c2 c2 90 07")).read_ms == 7
