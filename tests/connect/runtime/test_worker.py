"""Connectors are paused, stopped, changed and deleted while they run."""

from __future__ import annotations

import pytest

from moldau.connect import BadSettings, SourceConnector
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.worker import ConnectorExists, UnknownConnector
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.connectors import written
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_no_record_is_lost_or_repeated_by_pause_stop_and_resume(rig: ConnectRig) -> None:
    rig.grow(10)
    with rig.worker() as worker:
        (source,) = worker.create(rig.source()).tasks
        (sink,) = worker.create(rig.sink()).tasks
        wait_until(lambda: len(written(rig.output)) == 10)
        worker.set_state("lines", TaskState.PAUSED)
        worker.set_state("out", TaskState.PAUSED)
        wait_until(lambda: source.state is sink.state is TaskState.PAUSED)
        rig.grow(10)
        worker.set_state("lines", TaskState.RUNNING)
        wait_until(lambda: len(rig.values()) == 20)
        assert len(written(rig.output)) == 10
        worker.set_state("out", TaskState.STOPPED)
        assert worker.get("out").tasks == []
        worker.set_state("out", TaskState.RUNNING)
        wait_until(lambda: len(written(rig.output)) == 20)
    assert written(rig.output) == [str(line) for line in range(20)]


def test_a_source_releases_its_locks_before_it_is_paused(rig: ConnectRig, monkeypatch: pytest.MonkeyPatch) -> None:
    released: list[SourceConnector] = []
    monkeypatch.setattr(SourceConnector, "release_for_pause", lambda source: released.append(source))
    rig.grow(1)
    with rig.worker() as worker:
        (task,) = worker.create(rig.source()).tasks
        wait_until(lambda: task.records)
        worker.set_state("lines", TaskState.PAUSED)
        wait_until(lambda: task.state is TaskState.PAUSED)
        assert len(released) == 1


def test_a_connector_can_be_reconfigured_and_deleted(rig: ConnectRig) -> None:
    with rig.worker() as worker:
        assert worker.change(rig.source())
        with pytest.raises(ConnectorExists):
            worker.create(rig.source())
        with pytest.raises(BadSettings):
            worker.change(rig.source(topic_="other"))
        assert not worker.change(rig.source(topic="others"))
        rig.grow(5)
        wait_until(lambda: worker.get("lines").tasks[0].records == 5)
        assert rig.values("others") == rig.expected()
        worker.delete("lines")
        with pytest.raises(UnknownConnector):
            worker.get("lines")
