"""A source divides its work among several tasks, and the tasks of an earlier division are fenced."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaException

from moldau.client.errors import UnsupportedApi
from moldau.connect.runtime.source import division
from moldau.connect.runtime.tasks import TaskState
from tests.connect.runtime.api.test_rest import serving
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.divided_source import Files
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_work_is_divided_again_when_it_changes(rig: ConnectRig, tmp_path: Path) -> None:
    files = Files(tmp_path / "files")
    files.grow("bc", 5)
    with rig.worker() as worker, serving(worker) as api:
        running = worker.create(files.config("lines", 3))
        wait_until(lambda: len(rig.values()) == 10)
        assert [task.share for task in running.tasks] == [{"files": "b"}, {"files": "c"}]
        files.grow("abcd", 5)
        wait_until(lambda: [task.share.get("files") for task in running.tasks] == ["a,d", "b", "c"])
        wait_until(lambda: len(rig.values()) >= 30 and all(task.state is TaskState.RUNNING for task in running.tasks))
        assert 'moldau_connect_task_gauge{connector="files",task="0",gauge="files"} 2' in api("GET", "/metrics")[1]
    assert sorted(rig.values()) == files.expected()


@pytest.mark.slow
@pytest.mark.parametrize("lists_transactions", [True, False])
def test_a_restart_with_fewer_tasks_fences_the_others(
    rig: ConnectRig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lists_transactions: bool
) -> None:
    if not lists_transactions:
        monkeypatch.setattr(division, "transactions", Mock(side_effect=UnsupportedApi("ListTransactions")))
    files = Files(tmp_path / "files")
    files.grow("a", 2)
    zombie, other = (
        rig.connection.producer({"transactional.id": name}) for name in ("connect-files-7", "connect-files-7-0")
    )
    for producer in (zombie, other):
        producer.init_transactions(30)
        producer.begin_transaction()
    zombie.produce("lines", b"zombie")
    zombie.flush()
    assert rig.once(files.config("lines", 1 if lists_transactions else 8)).failure is None
    with pytest.raises(KafkaException, match=r"(?i)fenced"):
        zombie.commit_transaction(30)
    assert sorted(rig.values()) == files.expected()
    other.produce("lines", b"of the connector files-7")
    other.commit_transaction(30)


def test_a_source_that_cannot_divide_is_a_failed_task(rig: ConnectRig, tmp_path: Path) -> None:
    files = Files(tmp_path / "files")
    files.path.rmdir()
    assert isinstance(rig.once(files.config("lines", 2)).failure, FileNotFoundError)
