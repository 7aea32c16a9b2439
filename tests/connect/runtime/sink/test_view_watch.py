"""A SQL sink notices views that are declared or edited after its start."""

from unittest.mock import Mock

import pytest

from moldau.client.errors import Unreachable
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.connect.runtime.sink.view_watch import ViewWatch
from moldau.connect.transforms.chain import Chain


def declared(**columns):
    return {
        "v": ViewDeclaration(program="shop", name="v", topic="v", topic_id="", kind=ViewKind.UPDATING, columns=columns)
    }


def test_a_view_is_read_when_it_appears_before_its_first_batch_and_after_an_edit():
    read = Mock(side_effect=[{}, declared(a="DATE"), declared(b="DATE"), Unreachable(), declared(c="DATE")])
    views = {}
    clock = Mock(return_value=0)
    watch = ViewWatch(read, Chain([]), views, clock)
    assert [watch.look_ahead({"v"}) for clock.return_value in (0, 0.5, 1)] == [[], [], ["v"]]
    for clock.return_value, column in (1, "b"), (1.5, "b"), (2, "c"):
        watch.before_batch({"v"})
        assert views["v"].fields == {column: "DATE"}


def test_another_topic_is_looked_up_until_its_first_batch():
    read = Mock(side_effect=[Unreachable(), {}])
    clock = Mock(return_value=0)
    watch = ViewWatch(read, Chain([]), {}, clock)
    with pytest.raises(Unreachable):
        watch.before_batch({"t"})
    for clock.return_value in 1, 100:
        watch.before_batch({"t"})
        assert not watch.look_ahead({"t"})
    assert read.call_count == 2
