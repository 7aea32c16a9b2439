"""The REST API answers as Kafka Connect's."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from moldau.connect.runtime.api.rest import RestApi
from moldau.connect.runtime.worker import ConnectWorker
from moldau.worker.rest_server import RestServer
from tests.support.apps.connect_rig import ConnectRig
from tests.support.scale import prove_after_first
from tests.support.waiting import wait_until

Answer = tuple[int, Any]


class Api:
    """Asks the API of one worker."""

    def __init__(self, address: str) -> None:
        self.address = address

    def __call__(self, method: str, path: str, body: object = None) -> Answer:
        content = body if isinstance(body, bytes | None) else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.address}{path}", content, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                return answer.status, _parsed(answer.read())
        except urllib.error.HTTPError as error:
            with error:
                return error.code, _parsed(error.read())


def _parsed(content: bytes) -> Any:
    try:
        return json.loads(content) if content else None
    except ValueError:
        return content.decode()


@contextmanager
def serving(worker: ConnectWorker) -> Iterator[Api]:
    listener: RestServer
    listener = RestServer("127.0.0.1", 0, RestApi(worker, lambda: listener.address).routes())
    listener.start()
    yield Api(listener.address)
    listener.close()


@pytest.fixture
def api(rig: ConnectRig) -> Iterator[Api]:
    with rig.worker() as worker, serving(worker) as api:
        yield api


def state(api: Api, name: str) -> str:
    return str(api("GET", f"/connectors/{name}/status")[1]["tasks"][0]["state"])


@pytest.mark.slow
def test_a_connector_is_created_inspected_and_deleted(api: Api, rig: ConnectRig) -> None:
    config = rig.source()
    assert api("GET", "/connectors") == (200, [])
    info = {"name": "lines", "config": config, "tasks": [{"connector": "lines", "task": 0}], "type": "source"}
    assert api("POST", "/connectors", {"name": "lines", "config": config}) == (201, info)
    assert api("GET", "/connectors/lines") == (200, info)
    assert api("GET", "/connectors/lines/config") == (200, config)
    assert api("GET", "/connectors?expand=info") == (200, {"lines": {"info": info}})
    assert list(api("GET", "/connectors?expand=status&expand=info")[1]["lines"]) == ["status", "info"]
    rig.grow(5)
    wait_until(lambda: len(rig.values()) == 5)
    found = api("GET", "/connectors/lines/status")[1]
    task = {"id": 0, "state": "RUNNING", "worker_id": api.address, "version": "1"}
    connector = {"state": "RUNNING", "worker_id": api.address, "version": "1"}
    assert found == {"name": "lines", "connector": connector, "tasks": [task], "type": "source"}
    assert api("GET", "/connectors/lines/tasks/0/status") == (200, task)
    partition = {"filename": str(rig.input)}
    offsets = {"offsets": [{"partition": partition, "offset": {"position": rig.input.stat().st_size}}]}
    assert api("GET", "/connectors/lines/offsets") == (200, offsets)
    assert 'moldau_connect_records{connector="lines",task="0"} 5' in api("GET", "/metrics")[1]

    assert api("PUT", "/connectors/lines/pause") == (202, None)
    wait_until(lambda: state(api, "lines") == "PAUSED")
    assert api("PUT", "/connectors/lines/resume") == (202, None)
    wait_until(lambda: state(api, "lines") == "RUNNING")
    assert api("POST", "/connectors/lines/restart") == (204, None)
    assert api("POST", "/connectors/lines/restart?includeTasks=true")[0] == 202
    assert api("POST", "/connectors/lines/tasks/0/restart") == (204, None)
    assert api("PUT", "/connectors/lines/stop") == (204, None)
    assert api("GET", "/connectors/lines/tasks") == (200, [])
    assert api("DELETE", "/connectors/lines") == (204, None)
    assert api("GET", "/connectors/lines")[0] == 404


def test_put_and_patch_change_the_config_of_a_connector(api: Api, rig: ConnectRig) -> None:
    config = rig.source()
    assert api("PUT", "/connectors/lines/config", config)[0] == 201
    assert api("PUT", "/connectors/lines/config", {**config, "batch.size": 7})[0] == 200
    assert api("PATCH", "/connectors/lines/config", {"topic": "others", "batch.size": None})[0] == 200
    assert api("GET", "/connectors/lines/config") == (200, {**config, "topic": "others"})


def test_the_offsets_of_a_sink_are_listed(api: Api, rig: ConnectRig) -> None:
    api("POST", "/connectors", {"name": "lines", "config": rig.source()})
    api("POST", "/connectors", {"name": "out", "config": rig.sink(), "initial_state": "RUNNING"})
    rig.grow(3)
    found = {"partition": {"kafka_topic": "lines", "kafka_partition": 0}}
    wait_until(lambda: api("GET", "/connectors/out/offsets")[1] != {"offsets": []})
    ((place, offset),) = [
        (each["partition"], each["offset"]) for each in api("GET", "/connectors/out/offsets")[1]["offsets"]
    ]
    assert place == found["partition"]
    assert offset["kafka_offset"] >= 3


def stopped(api: Api, name: str) -> None:
    assert api("PUT", f"/connectors/{name}/stop") == (204, None)


RESET = {"message": "The offsets for this connector have been reset successfully"}
ALTERED = {"message": "The offsets for this connector have been altered successfully"}


@pytest.mark.slow
@pytest.mark.parametrize("exactly_once", prove_after_first(["enabled", "disabled"]))
def test_the_offsets_of_a_source_are_changed(rig: ConnectRig, exactly_once: str) -> None:
    with rig.worker(exactly_once_source_support=exactly_once) as worker, serving(worker) as api:
        api("POST", "/connectors", {"name": "lines", "config": rig.source()})
        rig.grow(4)
        wait_until(lambda: len(rig.values()) == 4)
        status, refused = api("DELETE", "/connectors/lines/offsets")
        assert status == 400
        assert "STOPPED" in refused["message"]
        stopped(api, "lines")
        ((stored),) = api("GET", "/connectors/lines/offsets")[1]["offsets"]
        assert api("DELETE", "/connectors/lines/offsets") == (200, RESET)
        assert api("DELETE", "/connectors/lines/offsets") == (200, RESET)
        assert api("GET", "/connectors/lines/offsets") == (200, {"offsets": []})
        api("PUT", "/connectors/lines/resume")
        wait_until(lambda: len(rig.values()) == 8)
        stopped(api, "lines")
        assert api("PATCH", "/connectors/lines/offsets", {"offsets": [{**stored, "offset": None}]}) == (200, ALTERED)
        assert api("PATCH", "/connectors/lines/offsets", {"offsets": [stored]}) == (200, ALTERED)
        assert api("GET", "/connectors/lines/offsets") == (200, {"offsets": [stored]})
        rig.grow(1)
        api("PUT", "/connectors/lines/resume")
        wait_until(lambda: len(rig.values()) == 9)


@pytest.mark.slow
def test_the_offsets_of_a_sink_are_changed(api: Api, rig: ConnectRig) -> None:
    api("POST", "/connectors", {"name": "lines", "config": rig.source()})
    api("POST", "/connectors", {"name": "out", "config": rig.sink()})
    rig.grow(3)

    def written() -> int:
        return len(rig.output.read_text().splitlines()) if rig.output.exists() else 0

    wait_until(lambda: written() == 3)
    stopped(api, "out")
    place = {"kafka_topic": "lines", "kafka_partition": "0"}
    last = {"offsets": [{"partition": place, "offset": {"kafka_offset": "2"}}]}
    assert api("PATCH", "/connectors/out/offsets", last) == (200, ALTERED)
    api("PUT", "/connectors/out/resume")
    wait_until(lambda: written() == 4)
    stopped(api, "out")
    assert api("PATCH", "/connectors/out/offsets", {"offsets": [{"partition": place, "offset": None}]}) == (
        200,
        ALTERED,
    )
    assert api("GET", "/connectors/out/offsets") == (200, {"offsets": []})
    assert api("DELETE", "/connectors/out/offsets") == (200, RESET)
    assert api("DELETE", "/connectors/out/offsets") == (200, RESET)
    api("PUT", "/connectors/out/resume")
    wait_until(lambda: written() == 7)


def test_the_topics_of_a_connector_are_listed_and_reset(api: Api, rig: ConnectRig) -> None:
    api("POST", "/connectors", {"name": "lines", "config": rig.source()})
    api("POST", "/connectors", {"name": "out", "config": rig.sink()})
    rig.grow(1)
    wait_until(lambda: rig.output.exists() and bool(rig.output.read_text()))
    stopped(api, "lines")
    for name in ("lines", "out"):
        assert api("GET", f"/connectors/{name}/topics") == (200, {name: {"topics": ["lines"]}})
        assert api("PUT", f"/connectors/{name}/topics/reset") == (202, None)
        assert api("GET", f"/connectors/{name}/topics") == (200, {name: {"topics": []}})
    assert api("GET", "/connectors/nobody/topics") == (200, {"nobody": {"topics": []}})
    assert api("PUT", "/connectors/nobody/topics/reset") == (202, None)


def test_invalid_requests_get_their_error_status(api: Api, rig: ConnectRig) -> None:
    config = rig.source()
    api("POST", "/connectors", {"name": "lines", "config": config, "initial_state": "STOPPED"})
    assert api("POST", "/connectors", {"name": "lines", "config": config})[0] == 409
    status, body = api("POST", "/connectors", {"name": "b", "config": {**config, "name": "b", "transforms": "x"}})
    assert (status, body["error_code"]) == (400, 400)
    assert "transforms" in body["message"]
    assert api("PUT", "/connectors/lines/config", {**config, "name": "c"})[0] == 400
    assert api("POST", "/connectors", [])[0] == 400
    for method, path in [
        ("GET", "/connectors/none/status"),
        ("PUT", "/connectors/none/pause"),
        ("POST", "/connectors/none/restart"),
        ("POST", "/connectors/lines/tasks/9/restart"),
        ("GET", "/connector-plugins/none/config"),
    ]:
        assert api(method, path)[0] == 404


def test_plugins_are_listed_and_validate_a_config(api: Api, rig: ConnectRig) -> None:
    kind = rig.source()["connector.class"]
    assert {each["type"] for each in api("GET", "/connector-plugins")[1]} == {"source", "sink"}
    types = {each["type"] for each in api("GET", "/connector-plugins?connectorsOnly=false")[1]}
    assert types == {"source", "sink", "transformation", "predicate", "converter", "header_converter"}
    assert "regex" in {each["name"] for each in api("GET", "/connector-plugins/RegexRouter/config")[1]}
    settings = {each["name"]: each for each in api("GET", f"/connector-plugins/{kind}/config")[1]}
    assert settings["batch.size"]["default_value"] == "3"
    assert settings["file"]["required"]
    status, found = api(
        "PUT", f"/connector-plugins/{kind}/config/validate", {"name": "x", "topic": "t", "batch.size": "x"}
    )
    assert status == 200
    errors = {each["value"]["name"]: each["value"]["errors"] for each in found["configs"] if each["value"]["errors"]}
    assert set(errors) == {"file", "batch.size"}
    assert found["error_count"] == 2


def test_the_worker_reports_its_version_and_health(api: Api) -> None:
    assert set(api("GET", "/")[1]) == {"version", "commit", "kafka_cluster_id"}
    assert api("GET", "/health")[1]["status"] == "healthy"


@pytest.mark.parametrize("depth", [101, 900, 20_000])
def test_deep_json_is_a_client_error(api: Api, rig: ConnectRig, depth: int) -> None:
    assert api("POST", "/connectors", {"name": "lines", "config": rig.source(), "initial_state": "STOPPED"})[0] == 201
    body = b'{"config":' * depth + b"1" + b"}" * depth
    for method, path in (
        ("POST", "/connectors"),
        ("PUT", "/connectors/lines/config"),
        ("PATCH", "/connectors/lines/config"),
        ("PATCH", "/connectors/lines/offsets"),
        ("PUT", "/connector-plugins/FileStreamSource/config/validate"),
        ("PUT", "/admin/loggers/root"),
    ):
        status, response = api(method, path, body)
        assert (status, response["message"]) == (400, "the request's body is nested deeper than 100 levels"), path
