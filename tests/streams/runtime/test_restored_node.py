"""A program whose node goes back to an earlier state."""

from __future__ import annotations

import json
import shutil
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.console.forms import produce_form
from moldau.streams import App, count
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from moldau.streams.runtime.membership import GroupMembership
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.apps.connect_cluster import committed_values
from tests.support.brokers.in_process import InProcessBroker
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

VISIT = b'{"page": "a"}'


class Visit(msgspec.Struct):
    page: str


class Page(msgspec.Struct):
    title: str


class Node:
    """A broker that can go back to its backup, on the same port."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder = folder
        self._stack = stack
        address = f"127.0.0.1:{stack.enter_context(small_broker(folder / 'data')).port}"
        self._settings = {"listeners": f"PLAINTEXT://{address}"}
        self.connection = Connection.build(address, "")
        for topic in ("in", "other", "out"):
            Admin(self.connection).create_topic(topic, 1, 1, {})

    def back_up(self) -> None:
        shutil.copytree(self._folder / "data", self._folder / "backup")

    def restore(self, *before_return: tuple[str, bytes | None, bytes]) -> None:
        """`before_return`: the topic, key and value of records that it gets before the program reconnects."""
        if before_return:
            with small_broker(self._folder / "backup") as broker:
                for record in before_return:
                    produce_form.send(Connection.build(f"127.0.0.1:{broker.port}", ""), *record, [])
        self.start("backup")

    def start(self, directory: str) -> None:
        self._stack.close()
        self._stack.enter_context(small_broker(self._folder / directory, self._settings))

    def visit(self, times: int, topic: str = "in") -> None:
        for _ in range(times):
            produce_form.send(self.connection, topic, None, VISIT, [])

    def results(self, field: str = "n") -> list[Any]:
        return [json.loads(value)[field] for value in committed_values(self.connection, "out")]

    @contextmanager
    def running(self, app: App) -> Iterator[StreamWorker]:
        stopping = ShutdownFlag()
        worker = StreamWorker(app.plan(), self.connection, stopping, once=False)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        try:
            wait_until(lambda: worker.session is not None and worker.session.has_run, "it runs")
            yield worker
        finally:
            stopping.request()
            thread.join()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with ExitStack() as stack:
        yield Node(tmp_path, stack)


def counting() -> App:
    app = App("counts")
    app.stream("in", value=Visit).group_by("page").aggregate("visits", n=count()).to("out")
    return app


@pytest.mark.parametrize("is_restarted", [True, *only_in_prove(False)])
def test_a_running_program_drops_state_that_includes_lost_records(node: Node, is_restarted: bool) -> None:
    with ExitStack() as program:
        worker = program.enter_context(node.running(counting()))
        node.back_up()
        node.visit(3)
        wait_until(lambda: 3 in node.results(), "they are counted")
        if is_restarted:  # it has the state from the changelog, and has read no record itself
            program.close()
            worker = program.enter_context(node.running(counting()))
        first_session = worker.session
        node.restore()
        wait_until(lambda: worker.session is not first_session, "it notices")
        node.visit(1)
        wait_until(node.results, "it is counted")
        assert node.results() == [1]


def test_a_running_program_drops_lost_state_although_the_log_has_grown_again(node: Node) -> None:
    with node.running(counting()) as worker:
        node.back_up()
        node.visit(1)
        wait_until(node.results, "it is counted")
        first_session = worker.session
        node.restore(("in", None, VISIT), ("in", None, VISIT))
        wait_until(lambda: 2 in node.results(), "both are counted")
        assert worker.session is not first_session
        assert node.results()[-1] == 2


def test_a_restore_ends_the_session_even_if_no_committed_offset_is_lost(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state in memory may include records that were not committed yet."""
    monkeypatch.setattr("moldau.streams.runtime.membership._SESSION_TIMEOUT_MS", 60_000)  # for a slow restart
    with node.running(counting()) as worker:
        node.visit(1)
        wait_until(node.results, "it is counted")
        first_session = worker.session
        node.back_up()
        assert run(["backup", str(tmp_path / "saved"), "--data-dir", str(tmp_path / "backup")]) == 0
        assert run(["restore", str(tmp_path / "saved"), "--data-dir", str(tmp_path / "restored")]) == 0
        node.start("restored")
        node.visit(1)
        wait_until(lambda: 2 in node.results(), "it is counted")
        assert worker.session is not first_session


def test_a_restart_of_the_node_keeps_the_state_in_memory(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    check_offsets = GroupMembership.check_offsets
    errors = [KafkaError(KafkaError.NOT_COORDINATOR)]

    def check_while_the_coordinator_moves(group: GroupMembership) -> None:
        if errors:
            raise KafkaException(errors.pop())
        check_offsets(group)

    monkeypatch.setattr(GroupMembership, "check_offsets", check_while_the_coordinator_moves)
    monkeypatch.setattr("moldau.streams.runtime.membership._SESSION_TIMEOUT_MS", 60_000)  # for a slow restart
    with node.running(counting()) as worker:
        node.visit(1)
        wait_until(node.results, "it is counted")
        first_session = worker.session
        node.start("data")
        node.visit(1)
        wait_until(lambda: 2 in node.results(), "it is counted")
        assert worker.session is first_session
        assert not errors


def test_a_running_program_stores_its_digest_when_it_is_idle(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "_IDLE_S", "_IDLE_DIGEST_INTERVAL_S":
        monkeypatch.setattr(f"moldau.streams.runtime.worker.{name}", 0.2)
    manifests = ManifestTopic("counts", node.connection, Admin(node.connection))
    node.visit(1)
    with node.running(counting()):
        wait_until(lambda: manifests.read() and manifests.idle_digest, "the digest is stored")


def titles() -> App:
    app = App("titles")
    app.stream("in", value=Visit).join(app.global_table("other", value=Page), on="page", how="left").to("out")
    return app


@pytest.mark.parametrize("new_keys", [[b"a"], *only_in_prove([b"a", b"b"])], ids=["to its offset", "past its offset"])
def test_a_global_table_drops_lost_rows_although_the_log_has_grown_again(node: Node, new_keys: list[bytes]) -> None:
    with node.running(titles()) as worker:
        node.visit(1)
        wait_until(lambda: node.results("title"), "it is joined")
        node.back_up()
        produce_form.send(node.connection, "other", b"a", b'{"title": "lost"}', [])
        wait_until(lambda: worker.session._global_tables._reader.positions["other", 0], "it has the row")
        node.restore(*(("other", key, b'{"title": "new"}') for key in new_keys), ("in", None, VISIT))
        wait_until(lambda: len(node.results("title")) == 2, "it is joined")
        assert node.results("title") == ["new", None]  # sorted


def test_a_restart_of_the_node_keeps_a_global_table(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.streams.runtime.membership._SESSION_TIMEOUT_MS", 60_000)  # for a slow restart
    produce_form.send(node.connection, "other", b"a", b'{"title": "kept"}', [])
    with node.running(titles()) as worker:
        first_session = worker.session
        node.start("data")
        node.visit(1)
        wait_until(lambda: node.results("title"), "it is joined")
        assert node.results("title") == ["kept"]
        assert worker.session is first_session


@pytest.mark.prove
def test_a_global_table_drops_lost_rows(node: Node) -> None:
    node.back_up()
    produce_form.send(node.connection, "other", b"a", b'{"title": "lost"}', [])
    with node.running(titles()) as worker:
        first_session = worker.session
        node.restore()
        wait_until(lambda: worker.session is not first_session, "it notices")
        node.visit(1)
        wait_until(lambda: node.results("title"), "it is joined")
        assert node.results("title") == [None]


def test_a_committed_offset_after_the_log_end_does_not_restart_the_program(node: Node) -> None:
    """A new session would find the same offset."""
    app = App("ahead")
    for topic in ("in", "other"):
        app.stream(topic, value=Visit).to("out")
        node.visit(1, topic)
    consumer = node.connection.consumer({"group.id": "ahead"})
    consumer.commit(offsets=[TopicPartition("other", 0, 100)], asynchronous=False)
    consumer.close()
    with node.running(app) as worker:
        first_session = worker.session
        wait_until(lambda: len(node.results("page")) == 2, "both topics are read")
        assert worker.session is first_session


def test_a_snapshot_from_the_lost_part_of_a_changelog_is_not_used(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    app = App("counts")
    app.stream("in", value=Visit).group_by("page").aggregate("visits", n=count()).to("out")

    def visit(broker: InProcessBroker, machine: str, page: str) -> object:
        """Run the program for one more record, and return the page's last count."""
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        produce_form.send(connection, "in", None, json.dumps({"page": page}).encode(), [])
        own = replace(connection, settings={**connection.settings, "state.dir": str(tmp_path / machine)})
        StreamWorker(app.plan(), own, ShutdownFlag(), once=True).run()
        results = map(json.loads, committed_values(connection, "out"))
        return [result["n"] for result in results if result["page"] == page][-1]

    with small_broker(tmp_path / "data") as broker:
        for topic in ("in", "out"):
            Admin(Connection.build(f"127.0.0.1:{broker.port}", "")).create_topic(topic, 1, 1, {})
        visit(broker, "one", "a")
        shutil.copytree(tmp_path / "data", tmp_path / "backup")
        visit(broker, "one", "a")
    assert "is not used" not in caplog.text
    with small_broker(tmp_path / "backup") as broker:
        visit(broker, "two", "b")
        visit(broker, "two", "b")
        assert visit(broker, "one", "a") == 2
    assert "the changelog has another record at offset" in caplog.text
