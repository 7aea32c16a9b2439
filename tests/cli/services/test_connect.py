"""`moldau connect`: what is wrong is said before anything starts, and files run to their end with --once."""

from __future__ import annotations

import json
import socket
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.connect import Secret, Setting, SourceBatch
from moldau.connect.runtime.api.readiness import LOADING
from moldau.connect.runtime.worker import ConnectWorker
from tests.support.apps.connect_cluster import ConnectApi
from tests.support.apps.connectors import Lines, written
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port

WORKER = "listeners=http://127.0.0.1:0\noffset.storage.partitions=1\n"


def files(directory: Path, **more: str) -> list[str]:
    source = {"connector.class": "tests.support.apps.connectors:Lines", "file": str(directory / "in"), "topic": "lines"}
    (directory / "worker.properties").write_text(WORKER)
    (directory / "source.json").write_text(json.dumps({"name": "lines", "config": {**source, **more}}))
    return [str(directory / "worker.properties"), str(directory / "source.json")]


@pytest.mark.slow
def test_lines_travel_from_a_source_to_a_sink(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "in").write_text("a\nb\nc")
    sink = tmp_path / "sink.toml"
    lines = '[connectors.out]\n"connector.class" = "tests.support.apps.connectors:JsonLines"\ntopics = ["lines"]\n'
    sink.write_text(f'{lines}file = "{tmp_path}/out"')
    with InProcessBroker(tmp_path / "broker") as broker:
        address = f"127.0.0.1:{broker.port}"
        worker, source = files(tmp_path, **{"connector.class": "FileStreamSource"})
        assert run(["connect", "run", "--once", worker, source, "-b", address]) == Exit.OK
        (tmp_path / "worker.properties").write_text(f"{WORKER}bootstrap.servers={address}\nplugin.path=/opt\n")
        assert run(["connect", "run", "--once", worker, str(sink)]) == Exit.OK
    assert written(tmp_path / "out") == ["a", "b", "c"]
    said = capsys.readouterr().err
    assert "connectors: lines; status: http://127.0.0.1:" in said
    assert "ignored worker settings: plugin.path" in said


@pytest.mark.slow
def test_a_loading_worker_answers_probes_and_holds_back_other_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    api = ConnectApi(f"127.0.0.1:{free_port()}")
    (tmp_path / "in").touch()
    worker, source = files(tmp_path)
    Path(worker).write_text(WORKER.replace("127.0.0.1:0", api.address))
    create = ConnectWorker.create
    early: list[Future[Any]] = []
    responses = []

    def create_after_requests(self: ConnectWorker, config: dict[str, str]) -> None:
        early.append(threads.submit(api, "GET", "/connectors"))
        responses.append(api("GET", "/readyz"))
        create(self, config)

    def probe(*_: object) -> None:
        responses.extend([early[0].result(), api("GET", "/readyz")])

    monkeypatch.setattr(ConnectWorker, "create", create_after_requests)
    monkeypatch.setattr(ConnectWorker, "wait", probe)
    with InProcessBroker(tmp_path / "broker") as broker, ThreadPoolExecutor(1) as threads:
        assert run(["connect", "run", "--once", worker, source, "-b", f"127.0.0.1:{broker.port}"]) == Exit.OK
    assert responses == [
        (503, {"ready": False, "reasons": [LOADING]}),
        (200, ["lines"]),
        (200, {"ready": True, "reasons": []}),
    ]


def test_every_wrong_setting_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["connect", "run", *files(tmp_path, transforms="x", fil="y")]) == Exit.USAGE
    said = capsys.readouterr().err
    assert "connector lines: transforms.x.type: " in said
    assert "connector lines: fil: Lines has no such setting; did you mean file?" in said


class Broken(Lines):
    """A mistake in a connector."""

    pin = Setting("pin", Secret, None, doc="A secret that its error quotes.")

    def poll(self, wait_s: float) -> SourceBatch | None:
        raise ValueError("no such\nthing")


@pytest.mark.slow
def test_every_connector_that_fails_is_named_with_its_reason(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "in").touch()
    worker, source = files(tmp_path, **{"connector.class": f"{__name__}:Broken", "pin": "thing"})
    Path(worker).write_text(f"{WORKER}moldau.restart.delay.ms=1\n")
    other = tmp_path / "other.json"
    other.write_text(Path(source).read_text().replace('"lines"', '"more"'))
    with InProcessBroker(tmp_path / "broker") as broker:
        command = ["connect", "run", "--once", worker, source, str(other), "-b", f"127.0.0.1:{broker.port}"]
        assert run(command) == Exit.ERROR
    *_, other_one, first = capsys.readouterr().err.splitlines()
    assert other_one == "more-0 failed: ValueError: no such [hidden]"
    assert first.startswith(f"error: lines-0 failed: {__file__}, line ")
    assert first.endswith(": ValueError: no such [hidden]")


def test_an_unusable_listener_ends_the_worker(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    worker, source = files(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        Path(worker).write_text(f"listeners=http://127.0.0.1:{taken.getsockname()[1]}")
        assert run(["connect", "run", worker, source]) == Exit.ERROR
    assert "the REST API cannot listen on 127.0.0.1:" in capsys.readouterr().err
    Path(worker).write_text("listeners=https://a:1")
    assert run(["connect", "run", worker, source]) == Exit.USAGE
