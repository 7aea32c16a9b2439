"""An app checks what it is told to read."""

from __future__ import annotations

import msgspec
import pytest

from moldau.streams import App, count


class View(msgspec.Struct):
    page: str
    at: int


def test_invalid_names_and_stream_options_are_rejected() -> None:
    with pytest.raises(ValueError, match="not a valid name for an app"):
        App("top pages")
    app = App("test")
    with pytest.raises(ValueError, match=r"needs app\.stream"):
        app.plan()
    with pytest.raises(ValueError, match="an int field of View"):
        app.stream("views", value=View, timestamp="nothing")
    with pytest.raises(ValueError, match="errors must be 'stop' or 'skip'"):
        app.stream("views", value=View, errors="ignore")


def test_two_tables_need_two_names() -> None:
    views = App("test").stream("views", value=View)
    views.group_by("page").aggregate("counts", n=count())
    with pytest.raises(ValueError, match="two tables named 'counts'"):
        views.group_by_key().aggregate("counts", n=count())
