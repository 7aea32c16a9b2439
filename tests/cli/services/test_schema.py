"""`moldau schema` against a registry in memory."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from moldau.cli.common import profile_files
from moldau.cli.common.errors import Exit
from moldau.cli.common.profile_files import Profile, Profiles
from moldau.cli.main import run
from moldau.registry.rest.auth import allow_all
from moldau.registry.rest.routes import RegistryRestApi
from moldau.worker.rest_server import RestServer
from tests.support.brokers.ports import refusing_port
from tests.support.registry.memory_registry import MemoryLeader, MemoryTopic

ORDER = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "int"}]}


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    topic = MemoryTopic()
    api = RegistryRestApi(cast(Any, topic), cast(Any, MemoryLeader(topic)), allow_all)
    listener = RestServer("127.0.0.1", 0, api.routes(), keep_alive=True)
    listener.start()
    monkeypatch.setenv("MOLDAU_REGISTRY", f"http://{listener.address}")
    (tmp_path / "order.avsc").write_text(json.dumps(ORDER))
    more = {**ORDER, "fields": [*cast(Any, ORDER["fields"]), {"name": "sum", "type": "int"}]}
    (tmp_path / "more.avsc").write_text(json.dumps(more))
    yield f"http://{listener.address}"
    listener.close()
    api.close()


def test_a_schema_is_registered_read_and_deleted(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    def said(*arguments: str, code: Exit = Exit.OK) -> str:
        assert run(["schema", *arguments]) == code, capsys.readouterr().err
        return capsys.readouterr().out

    assert said("register", "orders-value", "order.avsc") == "orders-value version 1 has id 1\n"
    sentence = said("check", "orders-value", "more.avsc", code=Exit.CHECK_FAILED).strip()
    assert sentence.startswith('Field "sum" was added without a default, so consumers with the new schema could not')
    checked = json.loads(said("check", "orders-value", "more.avsc", "--output", "json", code=Exit.CHECK_FAILED))
    assert (checked["explanations"], checked["reasons"][-1]) == ([sentence], "compared with version 1")
    assert run(["schema", "register", "orders-value", "more.avsc"]) == Exit.CHECK_FAILED
    assert sentence in " ".join(capsys.readouterr().err.split())
    assert said("compat", "orders-value") == "BACKWARD\n"
    assert said("compat", "orders-value", "--set", "forward") == "FORWARD\n"
    assert json.loads(said("register", "orders-value", "more.avsc", "--output", "json"))["version"] == 2
    assert json.loads(said("list", "--output", "json")) == [
        {"subject": "orders-value", "version": 2, "id": 2, "type": "AVRO"}
    ]
    assert said("list", "x", "--output", "name") == ""
    said("register", ":.lab:orders-key", "order.avsc")
    assert said("list", "ord", "--output", "name") == "orders-value\n:.lab:orders-key\n"
    assert said("list", ":.lab:", "--output", "name") == ":.lab:orders-key\n"
    assert json.loads(said("get", "orders-value", "1")) == ORDER
    assert json.loads(said("get", "--id", "2", "--output", "json"))["schema"].startswith('{"type":"record"')
    changed = said("diff", "orders-value", code=Exit.ERROR)
    assert changed.startswith("--- orders-value version 1\n+++ orders-value version 2\n")
    assert '+      "name": "sum",' in changed
    assert said("diff", "orders-value", "--file", "more.avsc") == ""
    assert said("mode", "--set", "readonly") == "READONLY\n"
    said("delete", "orders-value", "--yes", code=Exit.ERROR)
    said("mode", "--set", "READWRITE")
    said("delete", "orders-value", "1", "--yes")
    said("delete", "orders-value", "--yes")
    said("delete", "orders-value", "--permanent", "--yes")
    said("get", "orders-value", code=Exit.NOT_FOUND)


def test_invalid_arguments_and_an_unreachable_registry_have_their_exit_codes(
    url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "x").write_text("{}")
    for arguments in (
        ["get"],
        ["get", "s", "--id", "1"],
        ["register", "s", "x"],
        ["register", "s", "order.avsc", "--reference", "a=b"],
        ["compat", "--set", "FULL", "--unset"],
        ["delete", "s"],
        ["list", "--registry", "ftp://x"],
    ):
        assert run(["schema", *arguments]) == Exit.USAGE, arguments
    with refusing_port() as port:
        assert run(["schema", "list", "--registry", f"http://127.0.0.1:{port}"]) == Exit.TIMEOUT
    assert "moldau registry` starts a registry" in capsys.readouterr().err


def test_the_encoding_of_a_file_does_not_change_its_schema(
    url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "windows.avsc").write_bytes(json.dumps(ORDER, indent=1).replace("\n", "\r\n").encode("utf-16"))
    assert run(["schema", "register", "s", "windows.avsc"]) == Exit.OK
    assert run(["schema", "register", "s", "order.avsc"]) == Exit.OK
    assert capsys.readouterr().out.count("version 1 has id 1") == 2


def test_the_registry_address_comes_from_the_profile(
    url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("MOLDAU_REGISTRY")
    profile_files.write(profile_files.user_file(), Profiles("dev", {"dev": Profile("x:1", registry=url)}))
    assert run(["schema", "list", "--output", "json"]) == Exit.OK
    assert capsys.readouterr().out == "[]\n"
    assert run(["profile", "show", "--output", "json"]) == Exit.OK
    assert json.loads(capsys.readouterr().out)["registry"] == url
