"""A worker alone keeps the connectors of the REST API in a file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from moldau.connect.runtime.connector_file import ConnectorFile, KeptConnector, default_path
from moldau.connect.runtime.views import StorageUnavailable
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError
from tests.connect.runtime.api.test_rest import Api, serving
from tests.support.apps.connect_cluster import WorkerProcess
from tests.support.apps.connect_rig import QUICK, ConnectRig


@contextmanager
def started(rig: ConnectRig, path: Path, *files: Mapping[str, str], is_optional: bool = False) -> Iterator[Api]:
    file = ConnectorFile(path, {}, is_optional=is_optional)
    file.load()
    with closing(ConnectWorker(WorkerSettings(QUICK), rig.connection, file=file)) as worker:
        for each in files:
            worker.create(each)
        worker.restore()
        with serving(worker) as api:
            yield api


def create(api: Api, config: Mapping[str, str]) -> tuple[int, dict[str, str]]:
    return api("POST", "/connectors", {"config": config, "initial_state": "STOPPED"})


def states(api: Api) -> dict[str, str]:
    return {
        name: each["status"]["connector"]["state"] for name, each in api("GET", "/connectors?expand=status")[1].items()
    }


@pytest.mark.essential
def test_changes_and_target_states_survive(rig: ConnectRig, tmp_path: Path) -> None:
    path = tmp_path / "state" / "connectors.json"
    with started(rig, path, rig.source(name="of-a-file")) as api:
        api("PUT", "/connectors/of-a-file/stop")
        assert not path.parent.exists()
        for name in "abc":
            assert create(api, rig.source(name=name))[0] == 201
        api("PATCH", "/connectors/a/config", {"topic": "others"})
        api("PUT", "/connectors/b/pause")
        api("DELETE", "/connectors/c")
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    with started(rig, path, rig.source(name="a", topic="lines")) as api:
        assert api("GET", "/connectors/a/config")[1]["topic"] == "lines"  # the file wins
    with started(rig, path) as api:
        assert states(api) == {"a": "STOPPED", "b": "PAUSED"}
        assert api("GET", "/connectors/a/config")[1]["topic"] == "others"


def test_a_kept_connector_that_is_invalid_fails_alone(rig: ConnectRig, tmp_path: Path) -> None:
    path = tmp_path / "connectors.json"
    path.write_text(
        '{"version": 1, "worker": {}, "connectors": {"lines": {"state": "PAUSED", '
        '"config": {"connector.class": "gone:Source", "password": "literal", "pin": "1234"}, "passwords": ["pin"]}}}'
    )
    with started(rig, path) as api:
        status = api("GET", "/connectors/lines/status")[1]
        assert (status["connector"]["state"], status["type"]) == ("FAILED", "unknown")
        assert "module gone was not found" in status["connector"]["trace"]
        assert api("PUT", "/connectors/lines/pause")[0] == 202
        shown = api("GET", "/connectors/lines/config")[1]
        assert (shown["password"], shown["pin"]) == ("[hidden]", "[hidden]")
        assert '"pin"\n' in path.read_text()  # still in the list
        assert create(api, rig.source())[0] == 409
        assert api("PUT", "/connectors/lines/config", rig.source())[0] == 200
        assert states(api) == {"lines": "PAUSED"}


def test_a_change_that_cannot_be_kept_is_rejected(rig: ConnectRig) -> None:
    with started(rig, rig.input / "connectors.json") as api:
        status, body = create(api, rig.source())
        assert (status, "moldau.connectors.file" in body["message"]) == (503, True)
        assert states(api) == {}


@pytest.mark.slow
def test_the_default_file_is_optional(rig: ConnectRig, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    obstacle = tmp_path / "state"  # a file, because permissions do not stop root
    obstacle.touch()
    with started(rig, obstacle / "connectors.json", is_optional=True) as api:
        assert [create(api, rig.source(name=name))[0] for name in "ab"] == [201, 201]
        trace = api("GET", "/connectors/a/status")[1]["connector"]["trace"]
        assert "will not survive a restart" in trace
        assert "moldau.connectors.file" in trace
        assert trace in caplog.text
        assert api("DELETE", "/connectors/b")[0] == 204
        obstacle.unlink()
        create(api, rig.source(name="c"))
        assert "trace" not in api("GET", "/connectors/a/status")[1]["connector"]
    with started(rig, obstacle / "connectors.json") as api:
        assert states(api) == {"a": "STOPPED", "c": "STOPPED"}


def test_a_file_has_one_worker_and_is_never_overwritten_unread(tmp_path: Path) -> None:
    path = tmp_path / "connectors.json"
    with closing(ConnectorFile(path, {})) as first, closing(ConnectorFile(path, {})) as second:
        first.set("a", KeptConnector({}))
        with pytest.raises(StorageUnavailable, match="another worker"):
            second.load()
        first.close()
        second.set("b", KeptConnector({}))
        assert list(second.connectors) == ["a", "b"]
    path.write_text("{")
    with closing(ConnectorFile(path, {})) as broken, pytest.raises(ConfigError, match="move it away"):
        broken.load()


def test_the_file_of_a_similar_worker_is_named(tmp_path: Path) -> None:
    def file(port: str, group: str) -> ConnectorFile:
        worker = {"port": port, "group": group}
        return ConnectorFile(default_path(worker, {"XDG_STATE_HOME": str(tmp_path)}), worker)

    with closing(file("1", "g")) as old:
        old.set("a", KeptConnector({}))
        assert file("2", "g").similar_files() == []  # it is running
    assert file("2", "g").similar_files() == [(old.path, "port 1")]
    assert file("2", "h").similar_files() == []


@pytest.mark.slow
def test_workers_with_the_default_group_keep_their_own(rig: ConnectRig, tmp_path: Path) -> None:
    bootstrap = rig.connection.bootstrap
    with WorkerProcess(tmp_path, bootstrap, QUICK) as one:
        one.await_ready()
        one.put(rig.source())
        one.kill()
        with WorkerProcess(tmp_path, bootstrap, QUICK) as other:
            other.await_ready()
            assert other("GET", "/connectors") == (200, [])
        one.start()
        one.await_states("lines", "RUNNING", "RUNNING")
