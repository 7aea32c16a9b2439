"""No response of the REST API has a secret, and tools that read and write configurations keep working."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.connect_rest import ConnectClient, ConnectRejected
from moldau.connect import Secret, Setting
from moldau.connect.runtime.api.rest import RestApi
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.transforms import Record, Transform
from moldau.worker.rest_server import RestServer
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.connectors import JsonLines
from tests.support.waiting import wait_until

ONE = "/connectors/out"


class Talkative(JsonLines):
    """Fails with all its settings in the message."""

    pin = Setting("pin", Secret, Secret("S-default"), doc="A secret whose name does not say so.")
    url = Setting("url", str, "", doc="Where it would connect.")
    note = Setting("note", str, "", doc="Any text.")
    size = Setting("size", int, 1, most=5, doc="A number.")

    def start(self) -> None:
        raise ConnectionError(f"{self.url} rejected {self.pin.value!r}, {self.note} and S-in@url")


class Salted(Transform):
    """Changes nothing."""

    salt = Setting("salt", Secret, doc="A secret whose name does not say so.")

    def apply(self, record: Record) -> Record:
        return record


class Served(NamedTuple):
    worker: ConnectWorker
    client: ConnectClient
    config: dict[str, str]


@pytest.fixture
def served(rig: ConnectRig, monkeypatch: pytest.MonkeyPatch) -> Iterator[Served]:
    monkeypatch.setenv("NOTE", "S-provided")
    config = rig.sink(pin="S-pin", url="https://u:S-in%40url@service", note="${env:NOTE}")
    config |= {"connector.class": f"{__name__}:Talkative", "consumer.override.sasl.password": "S-client"}
    with rig.worker(moldau_restart_delay_ms="600000") as worker:
        listener = RestServer("127.0.0.1", 0, RestApi(worker, lambda: "worker").routes())
        listener.start()
        yield Served(worker, ConnectClient(listener.address), config)
        listener.close()


def test_no_response_has_a_secret(
    served: Served, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    _, client, config = served
    config |= {"transforms": "t", "transforms.t.type": f"python:{__name__}:Salted", "transforms.t.salt": "S-salt"}
    plugin = f"/connector-plugins/{config['connector.class']}/config"
    said: list[Any] = [client.ask("POST", "/connectors", {"name": "out", "config": config})]
    wait_until(lambda: bool(client.connector("out").failed) and "rejected" in caplog.text)
    reads = ("", "/config", "/status", "/tasks", "/tasks/0/status", "/offsets")
    said += [client.ask("GET", ONE + each) for each in reads]
    said += [
        client.connectors(),
        client.ask("GET", "/activity"),
        client.ask("GET", plugin),
        client.validate(config),
        caplog.text,
    ]
    for provided in ("S-provided", "S-", "00314159265"):  # too long to occur in a timestamp by chance
        monkeypatch.setenv("SIZE", provided)
        said.append(client.validate({**config, "size": "${env:SIZE}"}))
        with pytest.raises(ConnectRejected, match=r"size: Invalid value \[hidden\]: ") as rejected:
            client.change("out", {**config, "size": "${env:SIZE}"})
        said.append(str(rejected.value))
    assert [each for each in map(str, said) if "S-" in each or "314159265" in each] == []
    found = client.connector("out")
    assert "https://u:[hidden]@service rejected '[hidden]', [hidden] and [hidden]" in found.tasks[0].trace
    assert (found.config["pin"], found.config["note"]) == ("[hidden]", "${env:NOTE}")


def test_a_hidden_value_keeps_the_stored_one(served: Served) -> None:
    worker, client, config = served
    client.ask("POST", "/connectors", {"name": "out", "config": config, "initial_state": "STOPPED"})
    shown = dict(client.connector("out").config)
    assert not any(each.errors for each in client.validate(shown))
    client.change("out", {**shown, "size": "2"})
    client.ask("PATCH", f"{ONE}/config", {"topics": "other"})
    kept = {**config, "size": "2", "topics": "other"}
    assert worker.get("out").config.given == kept
    moved = {"url": "https://elsewhere"}
    assert [each.name for each in client.validate(shown | moved) if each.errors] == ["pin"]
    for method, body in (("PUT", shown | moved), ("PATCH", moved)):
        with pytest.raises(ConnectRejected, match="pin: url has changed, so the stored secret is not used"):
            client.ask(method, f"{ONE}/config", body)
    with pytest.raises(ConnectRejected, match=r"pin: .* there is no stored value"):
        client.ask("POST", "/connectors", {**shown, "name": "copy"})
    assert worker.get("out").config.given == kept


def test_apply_notices_a_changed_password(served: Served, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    worker, client, config = served
    client.ask("POST", "/connectors", {"name": "out", "config": config, "initial_state": "STOPPED"})
    file = tmp_path / "cluster.toml"
    to = ["--connect", client.url, "-b", worker.connection.bootstrap]
    assert run(["export", "connectors", *to]) == Exit.OK
    exported = capsys.readouterr().out
    assert "S-" not in exported
    literal = exported.replace('pin = "[hidden]"', 'pin = "S-pin"').replace("u:[hidden]@", "u:S-in%40url@")
    for same in (exported, literal):
        file.write_text(same)
        assert run(["diff", "-f", str(file), *to]) == Exit.OK
    file.write_text(literal.replace("S-pin", "S-new").replace("S-in%40url", "S-other"))
    assert run(["apply", "--yes", "-f", str(file), *to]) == Exit.OK
    assert capsys.readouterr().out == "~ connector out: pin changes; url changes\n"
    assert worker.get("out").config.given == {**config, "pin": "S-new", "url": "https://u:S-other@service"}
    file.write_text(exported.replace("@service", "@elsewhere"))
    assert run(["apply", "--yes", "-f", str(file), *to]) == Exit.ERROR
    assert "nothing was changed" in capsys.readouterr().err
