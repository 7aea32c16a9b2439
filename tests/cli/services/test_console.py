"""`moldau console`: which clusters it shows, and what it refuses before it starts."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run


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
