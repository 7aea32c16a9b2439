"""`moldau console`: which clusters it shows, and what it refuses before it starts."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.tenants import create_tenant
from moldau.client.config import Connection
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.security.scripted_provider import token_broker_settings
from tests.support.security.token_issuer import claims, key_set, token


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[tuple[Any, ...]]:
    calls: list[tuple[Any, ...]] = []
    monkeypatch.setattr("moldau.console.run.run", lambda *given: calls.append(given))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("MOLDAU_BOOTSTRAP", raising=False)
    monkeypatch.delenv("MOLDAU_PROFILE", raising=False)
    monkeypatch.chdir(tmp_path)
    return calls


def shown(targets: Sequence[Any]) -> dict[str, str]:
    return {target.name: target.connection.bootstrap for target in targets}


def test_every_profile_is_shown(started: list[tuple[Any, ...]], tmp_path: Path) -> None:
    (tmp_path / "moldau").mkdir()
    text = '[profile.prod]\nbootstrap = "p:1"\n[profile.test]\nbootstrap = "t:2"\nregistry = "http://r"\n'
    (tmp_path / "moldau" / "config.toml").write_text(text)
    run(["console"])
    run(["console", "--profile", "test"])
    run(["console", "-b", "o:3", "--listen", "0.0.0.0:1", "--url", "https://h:4/k/"])
    assert [shown(call[0]) for call in started] == [{"prod": "p:1", "test": "t:2"}, {"test": "t:2"}, {"o:3": "o:3"}]
    assert [target.registry for target in started[0][0]] == ["", "http://r"]
    _, host, port, options, *_ = started[-1]
    assert (host, port, options.root, options.public, options.secure) == ("0.0.0.0", 1, "/k", "h:4", True)
    assert options.login_always


def test_without_profiles_it_is_the_default_address(started: list[tuple[Any, ...]]) -> None:
    run(["console"])
    assert shown(started[0][0]) == {"localhost:9092": "localhost:9092"}


def test_programs_and_projections_may_have_names(started: list[tuple[Any, ...]]) -> None:
    run(["console", "--program", "job=h:1", "--program", "https://ann:a=b@h:2", "--projection", "view=http://h:3"])
    options = started[0][3]
    assert options.programs == [("job", "h:1"), ("", "https://ann:a=b@h:2")]
    assert options.projections == [("view", "http://h:3")]


@pytest.mark.parametrize(
    "wrong",
    [
        ["--program", "job=ftp://h"],
        ["--program", "job="],
        ["--url", "example.com"],
        ["--listen", "a b:c"],
        ["--idle", "0"],
        ["--oidc-client-id", "moldau"],
        ["--tenant-service", "red:program-range=h:1"],
        ["--tenant-service", "red:program-range=http://h:1-9", "--tenant-service", "blue:program-range=http://h:9"],
        ["--tenant-service", "red:program-range=http://*.h:1", "--tenant-service", "blue:connect=http://a.h:1"],
        ["--tenant-service", "red:program-range=http://h:1-9", "--program", "h:5"],
    ],
)
def test_invalid_options_do_not_start_the_console(started: list[tuple[Any, ...]], wrong: list[str]) -> None:
    assert run(["console", *wrong]) == Exit.USAGE
    assert started == []


@pytest.mark.parametrize(
    ("chosen", "flags", "limit"), [("", [], None), ("0.7", [], 2000), ("0.7", ["--oidc-max-logout-url", "0"], 0)]
)
def test_the_set_of_defaults_limits_the_logout_url(started, monkeypatch, chosen, flags, limit):
    monkeypatch.setenv("MOLDAU_DEFAULTS", chosen)
    run(["console", *flags])
    assert started[0][3].logout_url_max == limit


def test_a_teams_console_keeps_its_own_programs_beside_other_entries(started):
    entry = "red:program-range=http://h:1-9"
    run(["console", "-Xsasl.username=red/admin", "--program", "job=h:1", "--tenant-service", entry])
    options = started[0][3]
    red = options.for_tenant("red")
    assert (red.programs, list(map(str, red.program_ranges))) == ([("job", "h:1")], ["http://h:1-9"])
    assert not options.for_tenant("blue").programs


def token_login(**more):
    password = token(claims(int(time.time()), **more))
    return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "sasl.password": password}


def start_with_token(port, **more):
    login = [f"-X{name}={value}" for name, value in token_login(**more).items()]
    run(["console", "-b", f"127.0.0.1:{port}", *login, "--program", "job=h:1"])


@pytest.mark.slow
def test_the_broker_names_the_tenant_of_a_console_with_a_token(started, tmp_path):
    with InProcessBroker(tmp_path / "data", token_broker_settings(tmp_path, key_set())) as broker:
        create_tenant(Connection.build(f"127.0.0.1:{broker.port}", "", overrides=token_login()), "red", {})
        start_with_token(broker.port, tenant="red")
        start_with_token(broker.port)
    assert [list(call[3].for_tenant("red").programs) for call in started] == [[("job", "h:1")], []]


def test_the_console_starts_if_its_tenant_cannot_be_asked(started, capsys):
    with refusing_port() as port:
        start_with_token(port, tenant="red")
    assert not started[0][3].for_tenant("red").programs
    assert "its own tenant is unknown" in capsys.readouterr().err
