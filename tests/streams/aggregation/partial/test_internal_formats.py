"""What the engine keeps in topics comes back as it was. The bytes are a promise: state of today is read tomorrow."""

from __future__ import annotations

import math
from datetime import timedelta

import msgspec
import polars as pl
import pytest

from moldau.streams import App, count, max, sum, tumbling
from moldau.streams.aggregation.partial.internal_formats import (
    SHAPE_KEY,
    TIMES_KEY,
    ChangelogFormat,
    JoinRecord,
    RepartitionFormat,
    SourceTimes,
    TableCheckpoint,
    closing_record,
    decode_join_record,
    encode_join_record,
    encode_time,
    restored_checkpoint,
)
from moldau.streams.aggregation.partial.part_chunks import encode_chunk
from moldau.streams.aggregation.partial.partial_aggregates import PROVENANCE, Aggregator
from moldau.streams.state.closed_windows import ClosedWindow
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress


class Row(msgspec.Struct):
    page: str
    number: int
    share: float


def aggregator() -> Aggregator:
    app = App("test")
    groups = app.stream("rows", value=Row).group_by("page", "number").window(tumbling(timedelta(seconds=1)))
    groups.aggregate("t", n=count(), total=sum("share"), top=max("page"))
    return Aggregator(app.plan().tables["t"].what)


ROWS = [("ü", -5, 1000, 3, math.inf, "x", None), ("", 1 << 62, 2000, 1, -0.5, None, bytes(8))]


def state() -> pl.DataFrame:
    return pl.DataFrame(ROWS, schema=aggregator().schema, orient="row")


def test_the_changelog_rebuilds_the_state() -> None:
    form = ChangelogFormat(aggregator())
    records = [*form.rows(state()), (TIMES_KEY, msgspec.msgpack.encode(TableCheckpoint())), (SHAPE_KEY, b"shape")]
    assert form.decode_changes(dict(records))[0].rows() == ROWS
    closed = [(key, None) for key in form.closed(state().head(1))]
    assert form.decode_changes(dict([*records, *closed]))[0].rows() == ROWS[1:]


@pytest.mark.slow
def test_many_rows_have_the_same_changelog_records_as_few() -> None:
    form = ChangelogFormat(aggregator())
    keys, values = form.encoded(pl.concat([state()] * 2500, rechunk=True))
    assert list(zip(keys.to_list(), values.to_list(), strict=True)) == list(form.rows(state())) * 2500


def test_changelog_records_have_their_known_bytes() -> None:
    first = next(iter(ChangelogFormat(aggregator()).rows(state())))
    assert first == (b"\x93\xcd\x03\xe8\xa2\xc3\xbc\xfb", b"\x94\x03\xcb\x7f\xf0\0\0\0\0\0\0\xa1x\xc0")
    without_remainder = b"\x93\x03\xcb\x7f\xf0\0\0\0\0\0\0\xa1x"
    assert ChangelogFormat(aggregator()).decode_rows([(first[0], without_remainder)]).rows() == ROWS[:1]
    assert TIMES_KEY == b"\xa5times"
    assert encode_time(0, 2, TimeProgress(5, 6, idle=True)) == b"\x96\x04\0\x02\x05\x06\xc3"
    records = {
        TIMES_KEY: b"\x83\xa8expected\x01\xa5shown\x81\0\x05\xacfinal_before\0",
        b"\xa8closed:7": b"\x93\x01\x02\x03",
    }
    assert closing_record(7, ClosedWindow(1, 2, 3)) in records.items()
    assert restored_checkpoint(records, b"") == TableCheckpoint(1, {0: 5}, 0, revisable={7: ClosedWindow(1, 2, 3)})


def test_the_earlier_forms_are_read() -> None:
    assert restored_checkpoint({TIMES_KEY: b"\x92\x02\x82\0\x05\x01\xc0"}, b"") == TableCheckpoint(2, {0: 5, 1: 5})
    times = SourceTimes()
    times.take(b"\x94\x02\0\x02\x05")
    times.take(b"\x94\x02\x01\x02\xc0")
    assert times.progress() == TimeProgress(UNKNOWN, 5)
    part = msgspec.msgpack.encode((1, 1000, "ü", -5, 3, math.inf, "x"))
    assert RepartitionFormat(aggregator()).decode([part]).rows() == [(*ROWS[0], 1, -1, -1)]
    part = msgspec.msgpack.encode((3, 1000, "ü", -5, 3, math.inf, "x", 7, 7, 7))
    parts = (
        state()[0].drop(aggregator().remainders).with_columns(pl.lit(7, pl.Int64).alias(name) for name in PROVENANCE)
    )
    assert (
        RepartitionFormat(aggregator()).decode([part, encode_chunk(parts) or b""]).rows() == [(*ROWS[0], 7, 7, 7)] * 2
    )
    assert decode_join_record(b"\x92\xfb\xc4\x01x") == JoinRecord(-5, b"x")


def test_repartitioned_parts_round_trip_in_their_known_format() -> None:
    form = RepartitionFormat(aggregator())
    parts = state().with_columns(pl.lit(7).alias(name) for name in PROVENANCE)
    records = list(form.encode(parts))
    assert form.decode(value for _, value in records).rows() == parts.rows()
    assert records[0][0] == '["ü",-5]'.encode()
    assert (
        encode_join_record(JoinRecord(stream_time=1, value=b"x", timestamp=2, partition=3, offset=4))
        == b"\x95\x01\xc4\x01x\x02\x03\x04"
    )


def test_times_wait_for_partitions_that_were_added() -> None:
    times = SourceTimes()
    least = []
    for partition, partitions, time in ((0, 2, 5), (1, 2, 6), (3, 4, 7), (0, 2, 8), (2, 4, 9)):
        times.take(encode_time(partition, partitions, TimeProgress(time, time)))
        least.append(times.progress().shown)
    assert least == [UNKNOWN, 5, UNKNOWN, UNKNOWN, 6]
