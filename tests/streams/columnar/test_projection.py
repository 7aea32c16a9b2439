"""Projected fields are those of whole decoded values; values that msgspec refuses are never taken."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from moldau.streams import App, col, count, sum
from moldau.streams.columnar.projection import JsonProjection, projection_of
from moldau.streams.dsl.topology import Step
from tests.support.scale import amount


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
    return found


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
@settings(max_examples=amount("projections", test=300, prove=10_000))
@given(st.lists(LINES | st.builds(changed, LINES, st.integers(0, 200), st.integers(0, 255)), min_size=1, max_size=3))
@example([GOOD, GOOD.replace(b"1,", b"01,")])
@example([GOOD.replace(b"}", b',"at":2}')])
@example([GOOD[:-1]])
@example([GOOD.replace(b'"a"', b'"\xff"')])
def test_what_is_taken_is_what_msgspec_decodes(lines: list[bytes]) -> None:
    lines = [line for line in lines if b"\n" not in line]
    PROJECTION._paused = 0
    columns = PROJECTION.read(b"".join(line + b"\n" for line in lines), len(lines))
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
def test_plain_objects_are_taken(line: bytes) -> None:
    PROJECTION._paused = 0
    columns = PROJECTION.read(line + b"\n", 1)
    assert columns is not None
    assert columns["at"].to_list() == [DECODER.decode(line).at]


def test_values_of_another_kind_are_tried_less_often() -> None:
    found = projection()
    strange, good = b'{"user":"\\n","at":1,"share":1.5,"known":true}\n', GOOD + b"\n"
    assert [found.read(lines, 1) is None for lines in (strange, good, good)] == [True, True, False]


def test_a_field_is_read_by_its_name_in_json() -> None:
    found = projection_of(root(Renamed))
    assert found is not None
    columns = found.read(b'{"userName":"a"}\n', 1)
    assert columns is not None
    assert columns["user_name"].to_list() == ["a"]


@pytest.mark.parametrize("value", [Tagged, Checked, str])
def test_other_values_are_decoded_as_a_whole(value: Any) -> None:
    assert projection_of(root(value)) is None


def test_steps_that_take_whole_values_have_them() -> None:
    app = App("test")
    views = app.stream("views", value=View)
    views.filter(col("at") > 0).to("copies")
    assert projection_of(views._step) is None
