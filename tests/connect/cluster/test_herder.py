"""Workers of one cluster in this process: any of them answers the REST API."""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.model import CONNECT_WORKER
from moldau.client.pipeline.discovery import discover_programs
from moldau.connect import BadSettings, Secret, Setting
from moldau.connect.cluster.config_state import ConfigState, TopicRecord, connector_record, target_record
from moldau.connect.cluster.herder import ClusterHerder
from moldau.connect.runtime.api.rest import RestApi
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError
from moldau.worker.rest_server import RestServer
from tests.support.apps.connect_cluster import CLUSTER, ConnectApi, committed_records
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.apps.connectors import written
from tests.support.apps.divided_source import Directory, Files
from tests.support.apps.web_server import Reply, Request, WebServer
from tests.support.security.limited_user import advised, team_in
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Member(ConnectApi):
    herder: ClusterHerder


@contextmanager
def member(connection: Connection, *files: Mapping[str, str], group: str = "team") -> Iterator[Member]:
    settings = WorkerSettings({**QUICK, **CLUSTER, "group.id": group})
    worker = ConnectWorker(settings, connection)
    api = RestApi(worker, lambda: found.address)
    listener = RestServer("127.0.0.1", 0, api.routes())
    found = Member(listener.address)
    api.cluster = found.herder = ClusterHerder(settings, connection, found.address, lambda: worker.connectors)
    try:
        found.herder.member.join([each["name"] for each in files], lambda wait_s: bool(time.sleep(wait_s)))  # type: ignore[func-returns-value]
        for each in files:
            worker.create(each)
        listener.start()
        yield found
    finally:
        listener.close()
        assert worker.close() + found.herder.member.leave() == []


def write(rig: ConnectRig, topic: str, key: str, value: bytes | None) -> None:
    producer = rig.connection.producer({"partitioner": "murmur2_random"})
    producer.produce(topic, value, key)
    assert producer.flush(60) == 0


def test_any_worker_answers_and_sees_every_change(rig: ConnectRig, tmp_path: Path) -> None:
    files = Files(tmp_path / "files")
    files.grow("ab", 5)
    config = files.config("lines", 2)
    with member(rig.connection) as one, member(rig.connection) as two:
        assert two("POST", "/connectors", {"name": "files", "config": config})[0] == 201
        assert one("GET", "/connectors/files/config") == (200, config)
        assert one("POST", "/connectors", {"name": "files", "config": config})[0] == 409
        wait_until(lambda: one.running_on() == sorted([one.address, two.address]), "each has a task")
        wait_until(lambda: two("GET", "/activity")[1]["files"]["records"] == 10, "activity adds up")
        wait_until(lambda: two("GET", "/connectors/files/topics")[1] == {"files": {"topics": ["lines"]}}, "topics")

        assert one("PUT", "/connectors/files/pause")[0] == 202
        assert two.states("files")[0] == "PAUSED"
        two.await_states("files", "PAUSED", "PAUSED", "PAUSED")
        assert two("PUT", "/connectors/files/topics/reset")[0] == 202
        assert one("GET", "/connectors/files/topics")[1] == {"files": {"topics": []}}
        two("PUT", "/connectors/files/resume")
        one.await_states("files", "RUNNING", "RUNNING", "RUNNING")

        def tasks() -> list[object]:
            own = [task for each in (one, two) for _, task in each.herder.local_tasks()]
            return sorted(own, key=lambda task: task.index)

        before = tasks()
        assert one("POST", "/connectors/files/tasks/1/restart")[0] == 204
        two.await_states("files", "RUNNING", "RUNNING", "RUNNING")
        assert [old is new for old, new in zip(before, tasks(), strict=True)] == [True, False]
        assert two("POST", "/connectors/files/restart?includeTasks=true")[0] == 202
        one.await_states("files", "RUNNING", "RUNNING", "RUNNING")
        assert before[0] is not tasks()[0]

        assert one("DELETE", "/connectors/files/offsets")[0] == 400
        assert one("PUT", "/connectors/files/stop")[0] == 204
        assert two.states("files") == ["STOPPED"]
        change = {"offsets": [{"partition": {"file": "b"}, "offset": {"lines": 4}}]}
        assert two("PATCH", "/connectors/files/offsets", change)[0] == 200
        assert change["offsets"][0] in one("GET", "/connectors/files/offsets")[1]["offsets"]
        one("PUT", "/connectors/files/resume")
        wait_until(lambda: len(rig.values()) == 11, "the line is read again")

        assert two("DELETE", "/connectors/files")[0] == 204
        assert one("GET", "/connectors") == (200, [])
        assert one("DELETE", "/connectors/files")[0] == 404
        wait_until(
            lambda: not any(dict(committed_records(rig.connection, "team-status")).values()), "no status is left"
        )
    assert sorted(rig.values()) == sorted([*files.expected(), b'"b:4"'])


def test_earlier_tasks_are_fenced_before_new_ones_start(rig: ConnectRig, tmp_path: Path) -> None:
    files = Files(tmp_path / "files")
    files.grow("ab", 3)
    with member(rig.connection) as one:
        one.put(files.config("lines", 2))
        wait_until(lambda: len(rig.values()) == 6, "all is read")
        zombie = rig.connection.producer({"transactional.id": "team-files-5"})
        zombie.init_transactions(30)
        zombie.begin_transaction()
        zombie.produce("lines", b"zombie")
        zombie.flush()
        files.grow("0", 3)  # every file moves to the other task
        wait_until(lambda: len(rig.values()) == 9, "the new file is read")
        with pytest.raises(KafkaException, match=r"(?i)fenced"):
            zombie.commit_transaction(30)
    assert sorted(rig.values()) == files.expected()
    keys = [key for key, _ in committed_records(rig.connection, "team-configs")]
    assert [key for key in keys if key in (b"commit-files", b"tasks-fencing-files")] == [
        b"commit-files",
        b"tasks-fencing-files",
    ] * 2


def test_writers_do_not_overwrite_each_other(rig: ConnectRig) -> None:
    with member(rig.connection) as one, member(rig.connection) as two:
        seen: list[bool] = []

        def paused_writer(state: ConfigState) -> list[TopicRecord]:
            seen.append("lines" in state.connectors)
            if len(seen) == 1:
                two("POST", "/connectors", {"name": "lines", "config": rig.source(), "initial_state": "STOPPED"})
            return [] if seen[-1] else [connector_record("lines", {"outdated": "true"})]

        one.herder._context.store.write(paused_writer)
        assert (seen[0], seen[-1]) == (False, True)
        assert one("GET", "/connectors/lines/config") == (200, rig.source())

        body = {"name": "out", "config": rig.sink(), "initial_state": "STOPPED"}
        with ThreadPoolExecutor(6) as pool:
            statuses = pool.map(lambda api: api("POST", "/connectors", body)[0], [one, two] * 3)
        assert sorted(statuses) == [201, *[409] * 5]

        assert two("PUT", "/admin/loggers/of.the.cluster?scope=cluster", {"level": "ERROR"}) == (204, None)
        logging.getLogger("of.the.cluster").setLevel(logging.NOTSET)
        with pytest.raises(ConfigError, match="exceeds the record size limit"):
            one.herder.add(rig.source(name="large", file="x" * 2_000_000))
    assert (b"logger-cluster-of.the.cluster", b'{"level":"ERROR"}') in committed_records(rig.connection, "team-configs")


def test_waiting_changes_share_a_transaction_but_not_their_errors(rig: ConnectRig) -> None:
    with member(rig.connection) as one, ThreadPoolExecutor(6) as pool:
        store = one.herder._context.store
        is_writing = threading.Event()
        may_end = threading.Event()

        def hold(_state: ConfigState) -> list[TopicRecord]:
            is_writing.set()
            may_end.wait(60)
            return []

        def create(name: str, size: int = 1) -> str:
            def decide(state: ConfigState) -> list[TopicRecord]:
                if name in state.connectors:
                    raise LookupError(name)
                return [target_record(name, TaskState.STOPPED), connector_record(name, {"x": "x" * size})]

            try:
                store.write(decide, name)
            except (LookupError, ConfigError) as error:
                return type(error).__name__
            return "created"

        def together(*changes: tuple[str, int]) -> list[str]:
            is_writing.clear()
            may_end.clear()
            pool.submit(store.write, hold)
            assert is_writing.wait(60)
            results = [pool.submit(create, *each) for each in changes]
            wait_until(lambda: len(store._waiting) == len(changes) + 1, "all wait")
            may_end.set()
            return sorted(each.result() for each in results)

        assert together(("a", 1), ("b", 1), ("a", 1)) == ["LookupError", "created", "created"]
        offsets = sorted(each.config_offset for each in one.herder._context.configs.state.connectors.values())
        assert offsets[1] - offsets[0] == 2  # no commit marker between them
        assert together(("c", 1), ("huge", 2_000_000)) == ["ConfigError", "created"]
        assert sorted(one("GET", "/connectors")[1]) == ["a", "b", "c"]


def test_a_second_group_and_a_deleted_config_topic_are_detected(rig: ConnectRig) -> None:
    cluster = Admin(rig.connection)
    with member(rig.connection) as one:
        one.put(rig.source())
        one.await_states("lines", "RUNNING", "RUNNING")
        groups = {"team": cluster.group("team")}
        assert (len(groups["team"].members), groups["team"].owners, discover_programs(groups, [])) == (1, {}, {})
        with pytest.raises(ConfigError, match=r"group\.id=team, which runs on"), member(rig.connection, group="copy"):
            pass
    with member(rig.connection, group="renamed") as one:
        one.await_states("lines", "RUNNING", "RUNNING")
        cluster.delete_topic("team-status")
        wait_until(lambda: cluster.has_topic("team-status"), "it is created again")
        wait_until(lambda: bool(committed_records(rig.connection, "team-status")), "statuses are written again")
        assert {each.name: each.value for each in cluster.topic_configs("team-status")}["cleanup.policy"] == "compact"
        cluster.delete_topic("team-configs")
        wait_until(lambda: "team-configs was deleted" in one("GET", "/health")[1]["message"], "it is unhealthy")


def test_the_statuses_of_another_cluster_are_left_alone(rig: ConnectRig) -> None:
    def status(member: str) -> bytes:
        fields = {"state": "RUNNING", "trace": None, "worker_id": "w:1", "generation": 0, "moldau": {"member": member}}
        return json.dumps(fields).encode()

    with member(rig.connection):
        write(rig, "team-status", "status-task-theirs-0", theirs := status(f"{CONNECT_WORKER}00000000-1@w:1"))
        write(rig, "team-status", "status-task-gone-0", status(""))
        wait_until(
            lambda: (b"status-task-gone-0", None) in committed_records(rig.connection, "team-status"), "cleaned up"
        )
    assert dict(committed_records(rig.connection, "team-status"))[b"status-task-theirs-0"] == theirs


class WithPin(Directory):
    pin = Setting("pin", Secret, doc="A secret whose name does not suggest one.")


def test_a_worker_without_the_class_hides_its_secrets(
    rig: ConnectRig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = Files(tmp_path / "files").config("lines", 1) | {"connector.class": f"{__name__}:WithPin", "pin": "1234"}
    with member(rig.connection) as one:
        assert one("POST", "/connectors", {"config": config, "initial_state": "STOPPED"})[0] == 201
    monkeypatch.delitem(globals(), "WithPin")
    with member(rig.connection) as two:
        shown = two("GET", "/connectors/files")[1]
        assert (shown["type"], shown["config"]["pin"]) == ("unknown", "[hidden]")


def test_a_stuck_task_shows_its_failure_between_restarts(rig: ConnectRig) -> None:
    rig.produce(b"1")
    released = threading.Event()

    def reject_once(_request: Request) -> Reply:
        """The second run stays in its request, so that the test sees it running."""
        return Reply(400 if len(target.requests) == 1 or not released.wait(100) else 200)

    def task() -> dict[str, str]:
        return (one("GET", "/connectors/out/status")[1]["tasks"] or [{}])[0]

    with WebServer(reject_once) as target, member(rig.connection) as one:
        one.put({"name": "out", "connector.class": "HttpSink", "topics": "lines", "http.api.url": target.url})
        try:
            wait_until(lambda: "restarted after a failure: lines-0" in task().get("trace", ""), "the failure is shown")
        finally:
            released.set()
        wait_until(lambda: task().get("state") == "RUNNING" and "trace" not in task(), "it has recovered")


def test_unrunnable_stored_connectors_and_late_statuses_do_not_stop_a_worker(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OUTPUT_FILE", str(rig.output))
    rig.produce(b'"first"')
    with member(rig.connection) as one:
        write(rig, "team-configs", *connector_record("out", {"connector.class": "org.example.Sink", "topics": "lines"}))
        one.await_states("out", "FAILED")
        assert "unknown connector" in one("GET", "/connectors/out/status")[1]["connector"]["trace"]
        one.put(rig.sink(file="${env:OUTPUT_FILE}"))
        one.await_states("out", "RUNNING", "RUNNING")
        wait_until(lambda: written(rig.output) == ["first"], "the sink writes")

        late = {"state": "FAILED", "trace": "zombie", "worker_id": "gone:8083", "generation": 1 << 30}
        write(rig, "team-status", "status-task-out-0", json.dumps(late).encode())
        assert one.states("out") == ["RUNNING", "RUNNING"]

        def last_status() -> bytes:
            return dict(committed_records(rig.connection, "team-status"))[b"status-task-out-0"] or b""

        wait_until(lambda: b"RUNNING" in last_status(), "the owner's status is the last again")
    assert str(rig.output) not in str(committed_records(rig.connection, "team-configs"))


def test_connectors_from_files_stay_on_their_worker(rig: ConnectRig) -> None:
    rig.grow(2)
    with member(rig.connection, rig.source()) as one, member(rig.connection) as two:
        wait_until(lambda: len(rig.values()) == 2, "it runs")
        assert (one("GET", "/connectors")[1], two("GET", "/connectors")[1]) == (["lines"], [])
        wait_until(lambda: bool(committed_records(rig.connection, "team-status")), "its name is reserved")
        status, body = two("PUT", "/connectors/lines/config", rig.source())
        assert (status, body["message"].endswith(f"worker {one.address} runs it from a file")) == (409, True)
        two.put(rig.sink())
        with pytest.raises(ConfigError, match="already has a connector out"), member(rig.connection, rig.sink()):
            pass


def test_the_advised_rights_are_enough(tmp_path: Path) -> None:
    with team_in(tmp_path / "data") as team:
        with pytest.raises(KafkaException) as denied, member(team.bob):
            pass
        assert advised(denied.value) == [
            "read,write,create,describe-configs on topic team-configs",
            "read,write,create,describe-configs on topic team-status",
            "read on group team",
            "write on transactional-id connect-cluster-team",
        ]
        team.create("lines")
        team.allow(*advised(denied.value), "write on topic lines", "write on transactional-id team-files-0")
        team.allow("read,write,create,describe-configs on topic team-offsets")
        files = Files(tmp_path / "files")
        files.grow("ab", 1)
        with member(team.bob) as one:
            one.put(files.config("lines", 2))  # one task, because of its one transactional id
            one.await_states("files", "RUNNING", "RUNNING")
            wait_until(lambda: len(committed_records(team.admin, "lines")) == 2, "both files are read")


@pytest.mark.parametrize(("partitions", "policy", "why"), [(2, "compact", "2 partitions"), (1, "delete", "expire")])
def test_an_unsuitable_config_topic_is_rejected(rig: ConnectRig, partitions: int, policy: str, why: str) -> None:
    Admin(rig.connection).create_topic("team-configs", partitions, 1, {"cleanup.policy": policy})
    with pytest.raises(ConfigError, match=why), member(rig.connection):
        pass


def test_settings_apply_only_in_a_cluster() -> None:
    assert WorkerSettings({"session.timeout.ms": "6000"}).ignored == ["session.timeout.ms"]
    settings = WorkerSettings({**CLUSTER, "session.timeout.ms": "6000"})
    assert (settings.ignored, settings.consumer["session.timeout.ms"]) == ([], "6000")
    with pytest.raises(BadSettings, match="topics must all be different"):
        WorkerSettings({**CLUSTER, "status.storage.topic": "team-configs"})
