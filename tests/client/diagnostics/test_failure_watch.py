"""Waiting that is in vain ends; waiting for a broker that may come back goes on."""

from __future__ import annotations

import pytest

from moldau.client.config import Connection
from moldau.client.diagnostics import connectivity
from moldau.client.diagnostics.connectivity import FailureWatch
from moldau.client.errors import LogDirUnwritable


def test_the_cluster_is_asked_only_after_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Connection] = []
    monkeypatch.setattr(connectivity, "find_lasting_cause", asked.append)
    connection = Connection.build("x:1", "")
    watch = FailureWatch(connection)
    watch.check()
    assert asked == []
    watch("an error of the client")
    watch.check()
    watch.check()
    assert asked == [connection]


def test_a_long_wait_is_looked_into_once(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Connection] = []
    monkeypatch.setattr(connectivity, "find_lasting_cause", asked.append)
    watch = FailureWatch(Connection.build("x:1", ""))
    looks = []
    for waited_s in (0.1, 1.9, 2.1, 2.2, 9.0, 0.1, 2.1):
        watch.check(waited_s)
        looks.append(len(asked))
    assert looks == [0, 0, 1, 1, 1, 1, 2]


def test_a_lasting_cause_is_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connectivity, "find_lasting_cause", lambda _connection: LogDirUnwritable("full"))
    with pytest.raises(LogDirUnwritable, match="full"):
        FailureWatch(Connection.build("x:1", "")).check_now()
