"""A program is checked while it is written down."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import msgspec
import pytest

from moldau.streams import App, Stream, col, count, sum, tumbling

MINUTE = tumbling(timedelta(minutes=1))


class View(msgspec.Struct):
    user: str
    page: str
    at: int


def shout(view: View) -> View:
    return view


def words(view: View) -> Iterator[str]:
    yield view.page


def views() -> Stream:
    return App("test").stream("views", value=View, timestamp="at")


@pytest.mark.parametrize(
    ("build", "said"),
    [
        (lambda: views().filter(col("pgae") == "x"), "no field 'pgae'; the fields are user, page, at"),
        (lambda: views().filter(col("page")), "needs a condition"),
        (lambda: views().filter("page"), "an expression or a function"),
        (lambda: views().map(lambda view: view), "the result type of <lambda> is unknown: pass it as in value=dict"),
        (lambda: views().group_by(), "needs a field"),
        (lambda: views().group_by("page").aggregate("t"), "needs an aggregate"),
        (lambda: views().group_by("page").aggregate("t", page=count()), "two columns named page"),
        (
            lambda: views().group_by("page").window(MINUTE).aggregate("t", window_end=count()),
            "two columns named window_end",
        ),
        (lambda: views().group_by("page").aggregate("a b", n=count()), "not a valid name for a table"),
        (lambda: views().group_by("page").aggregate("t", n=sum("user")), "needs a number"),
        (lambda: views().group_by("page").window(MINUTE).window(MINUTE), "was already called on this grouping"),
        (lambda: views().group_by(window_start="at").window(MINUTE), 'another name: group_by.start="window_start"'),
        (lambda: views().to("a/b"), "not a valid name for a topic"),
    ],
)
def test_mistakes_are_found_before_it_runs(build: Callable[[], Any], said: str) -> None:
    with pytest.raises((TypeError, ValueError), match=said):
        build()


def test_types_come_from_annotations() -> None:
    assert views().map(shout)._step.value.type is View
    assert views().flat_map(words)._step.value.type is str
    assert views().map(lambda view: 1, value=int)._step.value.type is int


def test_a_table_is_a_stream_of_its_rows() -> None:
    table = views().group_by("page").window(MINUTE).aggregate("t", n=count())
    assert list(table._step.value.schema) == ["page", "window_start", "window_end", "n"]
    table.filter(col("n") > 10).to("busy")
    assert table.name == "t"
