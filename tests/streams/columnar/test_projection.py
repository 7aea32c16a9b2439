"""Projected fields are those of whole decoded values; values that msgspec refuses are never taken."""

from __future__ import annotations

import json
import random
import zlib
from contextlib import nullcontext
from datetime import datetime, timedelta, timezone
from functools import cache
from typing import Any
from unittest import mock

import msgspec
import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from moldau.streams import App, TestDriver, col, count, sum
from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.projections.projection import JsonProjection, needed_fields
from moldau.streams.columnar.projections.value_projection import projection_of
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.dsl.topology import Step
from tests.support.scale import amount, seed_range


class View(msgspec.Struct):
    user: str
    at: int
    share: float
    known: bool


class Renamed(msgspec.Struct, rename="camel"):
    user_name: str


class Tagged(msgspec.Struct, tag="view"):
    user: str


class Checked(msgspec.Struct):
    user: str

    def __post_init__(self) -> None:
        raise ValueError("no")


def spans(*values: bytes) -> ValueSpans:
    """Scans read whole words, except near the end of a buffer. So every other one has more data after its values."""
    sizes = np.asarray(list(map(len, values)), np.int64)
    data = b"".join(value + b"\n" for value in values)
    data += b'12":"' * (0 if zlib.crc32(data) % 2 else 10)
    return ValueSpans(np.frombuffer(bytearray(data), np.uint8), np.cumsum(sizes + 1) - sizes - 1, sizes)


def root(value: Any) -> Step:
    app = App("test")
    views = app.stream("views", value=value)
    field = next(iter(views._step.value.schema))
    views.group_by(field).aggregate("n", n=count())
    return views._step


def projection() -> JsonProjection:
    app = App("test")
    views = app.stream("views", value=View, timestamp="at")
    views.filter(col("at") > 0).group_by("user").aggregate("sums", n=sum("at"))
    found = projection_of(views._step)
    assert found is not None
    return found._parsers[0]


PROJECTION = projection()
DECODER = msgspec.json.Decoder(View)

SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5)
VALUES = SCALARS | st.lists(SCALARS, max_size=2) | st.dictionaries(st.text(max_size=2), SCALARS, max_size=2)
FIELDS = {
    "user": st.text(max_size=5),
    "at": st.integers(),
    "share": st.floats(-9, 9) | st.integers(),
    "known": st.booleans(),
}
RIGHT = st.fixed_dictionaries(dict(FIELDS))
OBJECTS = RIGHT | st.tuples(RIGHT, st.dictionaries(st.sampled_from([*FIELDS, "x", "ü"]), VALUES)).map(
    lambda t: {**t[0], **t[1]}
)
SEPARATORS = st.sampled_from([(",", ":"), (", ", ": "), (" , ", " : ")])
LINES = st.builds(
    lambda value, separators, ascii: json.dumps(value, separators=separators, ensure_ascii=ascii).encode(
        errors="surrogatepass"
    ),
    OBJECTS,
    SEPARATORS,
    st.booleans(),
)
GOOD = b'{"user":"a","at":1,"share":1.5,"known":true}'


def changed(line: bytes, place: int, octet: int) -> bytes:
    place %= len(line)
    return line[:place] + bytes([octet]) + line[place + 1 :]


@pytest.mark.slow
@settings(max_examples=amount("projections", test=50, prove=10_000))
@given(st.lists(LINES | st.builds(changed, LINES, st.integers(0, 200), st.integers(0, 255)), min_size=1, max_size=3))
@example([GOOD, GOOD.replace(b"1,", b"01,")])
@example([GOOD.replace(b"}", b',"at":2}')])
@example([GOOD[:-1]])
@example([GOOD.replace(b'"a"', b'"\xff"')])
def test_projected_columns_equal_the_values_that_msgspec_decodes(lines: list[bytes]) -> None:
    lines = [line for line in lines if b"\n" not in line]
    PROJECTION._paused = 0
    columns = PROJECTION.read(spans(*lines))
    if columns is not None:
        rows = [DECODER.decode(line) for line in lines]
        assert columns["user"].to_list() == [row.user for row in rows]
        assert columns["at"].to_list() == [row.at for row in rows]


@pytest.mark.parametrize(
    "line",
    [
        GOOD,
        '{"x": null, "known": false, "share": -2, "at": -999999999999999999, "user": "ü"}'.encode(),
    ],
)
def test_plain_json_objects_are_projected(line: bytes) -> None:
    PROJECTION._paused = 0
    columns = PROJECTION.read(spans(line))
    assert columns is not None
    assert columns["at"].to_list() == [DECODER.decode(line).at]


def test_a_value_that_cannot_be_projected_pauses_the_projection() -> None:
    found = projection()
    strange = b'{"user" :"a","at":1,"share":1.5,"known":true}\n'
    good = GOOD + b"\n"
    assert [found.read(spans(lines.rstrip())) is None for lines in (strange, good, good)] == [True, True, False]


def test_a_field_is_read_by_its_name_in_json() -> None:
    found = projection_of(root(Renamed))
    assert found is not None
    columns = found.read(spans(b'{"userName":"a"}'))
    assert columns is not None
    assert columns["user_name"].to_list() == ["a"]


@pytest.mark.parametrize("value", [Tagged, Checked, str])
def test_other_values_are_decoded_as_a_whole(value: Any) -> None:
    assert projection_of(root(value)) is None


def test_a_step_that_needs_whole_values_disables_the_projection() -> None:
    app = App("test")
    views = app.stream("views", value=View)
    views.filter(col("at") > 0).to("copies", format="msgpack")
    assert projection_of(views._step) is None


class Wide(msgspec.Struct):
    text: str | None
    number: int | None = None
    share: float | None = None
    known: bool = True
    at: datetime | None = None
    unread: str = ""
    anything: Any = None


TIMES = st.builds(
    lambda time, minutes, places: time.replace(tzinfo=timezone(timedelta(minutes=minutes))).isoformat(timespec=places),
    st.datetimes(),
    st.integers(-1439, 1439),
    st.sampled_from(["seconds", "milliseconds", "microseconds"]),
).map(lambda text: text.replace("+00:00", "Z"))
NESTED = st.recursive(
    SCALARS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=1), inner, max_size=2),
    max_leaves=4,
)
WIDE_LINES = st.builds(
    lambda value, separators, ascii: json.dumps(value, separators=separators, ensure_ascii=ascii).encode(),
    st.fixed_dictionaries(
        {"text": st.none() | st.text(max_size=5), "known": st.booleans()},
        optional={
            "number": st.none() | st.integers(-(1 << 63), 1 << 63),
            "share": st.none() | st.floats(-1e99, 1e99) | st.integers(-(1 << 63), 1 << 63),
            "at": st.none() | TIMES,
            "unread": st.text(max_size=3),
            "anything": NESTED,
            "extra": NESTED,
        },
    ),
    st.sampled_from([(",", ":"), (", ", ": ")]),
    st.booleans(),
)
WIDE_FIELDS = ("text", "number", "share", "known", "at")
WIDE_GOOD = (
    b'{"text":"\\ud83d\\ude00\\u00e9\\u20ac\\n","number":1234567890123456789,"share":-1.5e-7,"known":false,'
    b'"at":"2024-02-29T23:59:59.25-01:30","extra":{"a":[1,{},"]"],"b":null}}'
)


def is_read_as_by_msgspec(line: bytes) -> bool:
    """Whether the line is taken. If it is, its columns must be right."""
    column, _ = wide_projection()._parse(spans(line)) or (None, None)
    if column is not None:
        row = msgspec.json.decode(line, type=Wide)
        assert [column(name)[0] for name in WIDE_FIELDS] == [getattr(row, name) for name in WIDE_FIELDS]
        assert repr(column("share")[0]) == repr(row.share)
    return column is not None


@cache
def wide_projection() -> JsonProjection:
    values = App("test").stream("in", value=Wide)
    values.group_by(*WIDE_FIELDS).aggregate("n", n=count())
    found = projection_of(values._step)
    assert found is not None
    return found._parsers[0]


@pytest.mark.slow
@settings(max_examples=amount("wide projections", test=60, prove=20_000), deadline=None)
@given(WIDE_LINES | st.builds(changed, WIDE_LINES, st.integers(0, 200), st.integers(32, 255)))
def test_optional_and_escaped_fields_are_what_msgspec_decodes(line: bytes) -> None:
    is_read_as_by_msgspec(line)


@pytest.mark.slow
def test_no_changed_byte_is_read_differently() -> None:
    step = amount("changed_byte_step", test=3, prove=1)
    assert is_read_as_by_msgspec(WIDE_GOOD)
    for place in range(len(WIDE_GOOD)):
        assert not is_read_as_by_msgspec(WIDE_GOOD[:place])
        for octet in b'039 ",:]}[\\e-'[place % step :: step]:
            is_read_as_by_msgspec(changed(WIDE_GOOD, place, octet))


@pytest.mark.parametrize("seed", seed_range("projected programs", test=2, prove=50))
def test_steps_on_columns_write_the_bytes_of_steps_on_objects(seed: int) -> None:
    class Bid(msgspec.Struct, rename="camel"):
        item_id: int
        price: float | None
        url: str
        is_new: bool

    rng = random.Random(seed)
    limit = 30 if seed % 2 else 14
    bids = [
        Bid(
            rng.randrange(-(1 << 62), 1 << 62),
            rng.choice([None, 0.0, -0.0, 2.0, rng.uniform(-1, 1) * 10.0 ** rng.randint(-30, limit)]),
            "".join(rng.choices('a\n\\"/\0\x1f\x7f\u2028é😀', k=3)),
            rng.random() < 0.5,
        )
        for _ in range(300)
    ]
    outputs = []
    for uses_objects in (False, True):
        app = App("test")
        source = app.stream("in", value=Bid)
        given = source.filter(lambda _: True) if uses_objects else source
        given.to("out")
        given.filter(col("item_id") % 50 == 0).to("out")
        for part in given.with_key("item_id").branch(col("is_new")):
            part.select("item_id", "url", half=col("price") / 2, link="url").select("half", "item_id").to("out")
        assert (projection_of(source._step) is None) == uses_objects
        driver = TestDriver(app)
        for bid in bids:
            driver.put("in", bid)
        with mock.patch.object(ColumnBatch, "has_rows", True) if uses_objects else nullcontext():
            driver.run()
        outputs.append(driver.read("out"))
    assert outputs[0] == outputs[1]


class Note(msgspec.Struct):
    number: int
    a_name_longer_than_a_pattern: str = "none"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_numbers_and_utf8_of_any_length_are_what_msgspec_decodes(seed: int) -> None:
    rng = random.Random(seed)
    found = projection_of(root_with_sink(Note))
    taken = 0
    assert found is not None
    edges = b"\x7f\x80\x8f\x90\x9f\xa0\xbf\xc1\xc2\xdf\xe0\xed\xef\xf0\xf4\xf5"
    for _ in range(600):
        number = bytes(rng.choices(b"0123456789" * 9 + b"/:", k=rng.randint(1, 20)))
        odd = rng.choice(
            ["é€😀".encode(), bytes([rng.choice(edges[7:]), *rng.choices(edges[:7], k=rng.randint(1, 3))])]
        )
        line = b'{"number":%s,"a_name_longer_than_a_pattern":"%s"}' % (number, b"a" * rng.randrange(40) + odd)
        if (parsed := found._parsers[0]._parse(spans(line))) is not None:
            column, _ = parsed
            assert Note(*(column(name)[0] for name in Note.__struct_fields__)) == msgspec.json.decode(line, type=Note)
            taken += 1
    assert taken > 150


def root_with_sink(value: Any) -> Step:
    source = App("test").stream("in", value=value)
    source.to("out")
    return source._step


def test_a_processor_gets_the_values_that_were_not_decoded_before_the_repartition() -> None:
    app = App("test")
    seen = []
    source = app.stream("in", value=Note)
    source.filter(col("number") % 3 > 0).group_by(rest=col("number") % 2).process(
        "see", lambda note, _: seen.append(note)
    )
    assert needed_fields(source._step) == ["number"]
    driver = TestDriver(app)
    notes = [Note(number, f'"é{number}') for number in range(3000)]
    for note in notes:
        driver.put("in", note)
    driver.run()
    assert sorted(seen, key=lambda note: note.number) == [note for note in notes if note.number % 3]
