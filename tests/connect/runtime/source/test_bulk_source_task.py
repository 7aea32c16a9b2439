"""In bulk or record by record, each line of a file is in its topic once."""

from __future__ import annotations

import threading
import time
from typing import Any

import pytest

from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.producer.bulk_producer import BulkProducer
from moldau.connect.runtime.source import bulk_source_task
from moldau.connect.runtime.source.bulk_source_task import BulkSourceTask
from moldau.connect.runtime.source.source_task import SourceTask
from tests.support.apps.connect_rig import ConnectRig
from tests.support.scale import only_in_prove, prove_after_first
from tests.support.waiting import wait_until

FILES = {"connector.class": "FileStreamSource"}


@pytest.fixture
def lives(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The kind of each life that begins."""
    begun: list[str] = []
    for kind in (BulkSourceTask, SourceTask):

        def connect(self: Any, connection: Any, kind: Any = kind, real: Any = kind._connect) -> None:
            begun.append(kind.__name__)
            real(self, connection)

        monkeypatch.setattr(kind, "_connect", connect)
    return begun


@pytest.mark.slow
def test_lines_come_in_bulk_and_go_on_after_a_restart(rig: ConnectRig, lives: list[str]) -> None:
    for _ in range(3):
        rig.grow(5000)
        with rig.worker() as worker:
            task = worker.create(rig.source() | FILES).tasks[0]
            wait_until(lambda task=task: task.records >= 5000)
    assert rig.values() == rig.expected()
    assert lives == ["BulkSourceTask"] * 3


@pytest.mark.slow
def test_after_an_error_the_task_falls_back_to_single_records_and_returns_to_bulk(
    rig: ConnectRig, lives: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk_source_task, "_LONGEST_S", 0.3)
    broken = ["append", "commit", "commit", "open"]

    def planted(name: str, real: Any) -> Any:
        def breaks(*given: Any) -> None:
            if broken and broken[0] == name:
                broken.pop(0)
                if len(broken) == 1:
                    real(*given)  # it was stored, and nobody heard
                raise Unreachable("planted")
            real(*given)

        return breaks

    for name in set(broken):
        monkeypatch.setattr(BulkProducer, name, planted(name, getattr(BulkProducer, name)))
    with rig.worker() as worker:
        worker.create(rig.source() | FILES)
        while broken:
            wait_until(lambda: lives[-1:] == ["BulkSourceTask"])
            rig.grow(700)
            wait_until(lambda: len(rig.values()) >= rig.lines)
    assert rig.values() == rig.expected()
    assert "SourceTask" in lives


def test_the_fallback_makes_progress_however_short_its_period_is(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A start may take longer than such a life is to last."""

    def refuses(*_given: Any) -> None:
        raise Unreachable("planted")

    monkeypatch.setattr(bulk_source_task, "_FIRST_S", 0.0)
    monkeypatch.setattr(bulk_source_task, "_LONGEST_S", 0.0)
    monkeypatch.setattr(BulkProducer, "append", refuses)
    rig.grow(10)
    with rig.worker() as worker:
        (task,) = worker.create(rig.source() | FILES).tasks
        wait_until(lambda: task.records == 10)
    assert rig.values() == rig.expected()


def test_a_stopping_task_does_not_start_the_fallback(
    rig: ConnectRig, lives: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where no broker answers, that would take long."""
    begun = threading.Event()

    def fails(*_given: Any) -> None:
        begun.set()
        wait_until(lambda: task.stopping.is_requested)
        raise Unreachable("planted")

    with monkeypatch.context() as planted:
        planted.setattr(BulkProducer, "commit", fails)
        with rig.worker() as worker:
            (task,) = worker.create(rig.source() | FILES).tasks
            rig.grow(10)
            assert begun.wait(30)
    assert lives == ["BulkSourceTask"]
    with rig.worker() as worker:
        worker.create(rig.source() | FILES)
        wait_until(lambda: len(rig.values()) == 10)
    assert rig.values() == rig.expected()


@pytest.mark.slow
@pytest.mark.parametrize("step", prove_after_first(["append", "open"]))
def test_the_fallback_period_doubles_while_bulk_runs_store_nothing(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """However long it lasts: the start may be slow, or the source idle until what is refused comes."""
    pauses: list[float] = []
    real = SourceTask.__init__

    def made(self: Any, *given: Any) -> None:
        if type(self) is SourceTask:
            pauses.append(given[-1])
        real(self, *given)

    def fails(*_given: Any) -> None:
        time.sleep(0.01)
        raise Unreachable("planted")

    monkeypatch.setattr(SourceTask, "__init__", made)
    monkeypatch.setattr(bulk_source_task, "_FIRST_S", 0.001)
    monkeypatch.setattr(BulkProducer, step, fails)
    with rig.worker() as worker:
        worker.create(rig.source() | FILES)
        wait_until(lambda: rig.grow(1) or len(pauses) >= 3)
    assert pauses[:3] == [0.002, 0.004, 0.008]


def test_the_servers_of_its_producer_are_followed(rig: ConnectRig, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []
    real = BulkProducer.__init__

    def made(self: Any, connection: Connection, *more: Any) -> None:
        asked.append(connection.bootstrap)
        real(self, connection, *more)

    monkeypatch.setattr(BulkProducer, "__init__", made)
    own = f"{rig.connection.bootstrap},{rig.connection.bootstrap}"
    rig.grow(10)
    with rig.worker() as worker:
        worker.create(rig.source(**{"producer.override.bootstrap.servers": own}) | FILES)
        wait_until(lambda: len(rig.values()) == 10)
    assert asked == [own]


@pytest.mark.parametrize(
    "more",
    [
        *only_in_prove({"producer.override.linger.ms": "5"}),
        {"producer.override.enable.idempotence": "true"},
    ],
)
def test_settings_that_only_librdkafka_has_are_followed(
    rig: ConnectRig, lives: list[str], more: dict[str, str]
) -> None:
    rig.grow(10)
    with rig.worker() as worker:
        worker.create(rig.source(**more) | FILES)
        wait_until(lambda: len(rig.values()) == 10)
    assert lives == ["SourceTask"]


def test_a_fence_that_produce_reports_as_a_fatal_error_is_recognized(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    produce = SourceTask._produce

    def produce_while_fenced(task: SourceTask, records: Any) -> None:
        task._connection.producer({"transactional.id": task._transactional_id}).init_transactions(30)
        while True:  # until the broker's rejection makes it raise
            produce(task, records)
            time.sleep(0.01)

    monkeypatch.setattr(SourceTask, "_produce", produce_while_fenced)
    rig.grow(1)
    with rig.worker() as worker:
        worker.create(rig.source(**{"producer.override.linger.ms": "1"}) | FILES)
        wait_until(lambda: "failed:" in caplog.text)
    assert "another worker has started" in caplog.text


def test_a_topic_is_made_and_lines_of_many_files_keep_their_order(rig: ConnectRig, lives: list[str]) -> None:
    folder = rig.input.parent / "many"
    folder.mkdir()
    for number in range(30):
        (folder / f"{number}.log").write_text("".join(f"{number} {line}\n" for line in range(number)))
    text = {"key.converter": "StringConverter", "value.converter": "StringConverter"}
    with rig.worker() as worker:
        (task,) = worker.create(rig.source(file=str(folder), topic="made") | FILES | text).tasks
        wait_until(lambda: task.records == 30 * 29 // 2)
        (folder / "3.log").unlink()  # its position is forgotten
    found = [tuple(map(int, (value or b"").split())) for value in rig.values("made")]
    assert sorted(found) == [(number, line) for number in range(30) for line in range(number)]
    assert all([line for number, line in found if number == one] == list(range(one)) for one in range(30))
    assert lives == ["BulkSourceTask"]
