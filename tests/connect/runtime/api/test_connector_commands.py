"""`moldau connector` against a worker of ours."""

from __future__ import annotations

import json
import shlex

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.connect.runtime.api.rest import RestApi
from moldau.worker.rest_server import RestServer
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until


@pytest.fixture
def connector(rig, capsys, monkeypatch, tmp_path):
    """Runs a command, checks its exit code, and returns all that it printed."""

    def command(line, expected=Exit.OK):
        capsys.readouterr()
        code = run(["connector", *shlex.split(line)])
        out, err = capsys.readouterr()
        assert expected in (code, None), out + err
        return out if "--output json" in line else out + err

    monkeypatch.chdir(tmp_path)
    with rig.worker() as worker:
        listener = RestServer("127.0.0.1", 0, RestApi(worker, lambda: listener.address).routes())
        listener.start()
        monkeypatch.setenv("MOLDAU_CONNECT", listener.address)
        yield command
        listener.close()


@pytest.mark.slow
def test_a_connector_is_created_rewound_and_deleted(rig, connector, tmp_path):
    rig.grow(3)
    (tmp_path / "lines.json").write_text(json.dumps(rig.source()), "utf-16")
    connector("create lines.json")
    assert "--replace" in connector("create lines.json", Exit.ERROR)
    wait_until(lambda: json.loads(connector("offsets lines --output json")))
    (row,) = json.loads(connector("list --output json"))
    assert (row["name"], row["type"], row["running"], row["failed"]) == ("lines", "source", 1, 0)
    (tmp_path / "offsets.json").write_text(connector("offsets lines --output json"))
    assert "connector stop lines" in connector("offsets lines --reset --yes", Exit.ERROR)
    connector("stop lines")
    assert "--yes" in connector("offsets lines --reset", Exit.USAGE)
    connector("offsets lines --reset --yes")
    assert json.loads(connector("offsets lines --output json")) == []
    connector("offsets lines --set offsets.json --yes")
    rig.grow(2)
    connector("resume lines")
    wait_until(lambda: len(rig.values()) >= 5)
    assert rig.values() == rig.expected()
    connector("restart lines --task 0")
    connector("delete lines --yes")
    assert "connector list" in connector("status lines", Exit.NOT_FOUND)


@pytest.mark.slow
def test_status_shows_why_a_task_failed(rig, connector, tmp_path):
    (tmp_path / "lines.json").write_text(json.dumps(rig.source(file="absent.txt")))
    connector("create lines.json --stopped")
    assert "is STOPPED" in connector("status lines")
    connector("resume lines")
    wait_until(lambda: "absent.txt" in connector("status lines", None))
    connector("status lines", Exit.CHECK_FAILED)
    (tmp_path / "lines.json").write_text(json.dumps(rig.source()))
    connector("create lines.json --replace")
    wait_until(lambda: json.loads(connector("list --output json"))[0]["running"] == 1)


def test_nothing_is_created_if_one_connector_is_invalid(rig, connector, tmp_path):
    (tmp_path / "both.json").write_text(json.dumps([rig.source(), rig.sink(colour="red")]))
    assert "connector out: colour" in connector("create both.json", Exit.USAGE)
    assert json.loads(connector("list --output json")) == []


@pytest.mark.parametrize("content", ["[]", "{}", '[{"partition": {}}]', "[1", "null"])
def test_a_file_without_offsets_is_rejected(connector, tmp_path, content):
    (tmp_path / "offsets.json").write_text(content)
    assert "offsets.json is not" in connector("offsets lines --set offsets.json --yes", Exit.USAGE)


def test_an_absent_worker_is_named(capsys):
    port = free_port()
    assert run(["connector", "list", "--connect", f"127.0.0.1:{port}"]) == Exit.TIMEOUT
    assert f"127.0.0.1:{port}" in capsys.readouterr().err
