"""Config providers in a Connect worker: its defaults, its validation, and errors by setting."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect import BadSettings
from moldau.connect.runtime.worker_settings import WorkerSettings

OF_KAFKA = "org.apache.kafka.common.config.provider."


def test_references_to_files_directories_and_variables_are_resolved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "db.properties").write_text("user=ann\npassword=a=b c\n")
    (tmp_path / "token").write_text("t0k\n")
    monkeypatch.setenv("DB_HOST", "db")
    given = {
        "url": f"${{env:DB_HOST}}:5432/${{file:{tmp_path}/db.properties:user}}",
        "password": f"${{file:{tmp_path}/db.properties:password}}",
        "token": f"${{directory:{tmp_path}:token}}",
        "table": "${topic}_${other:thing}",
    }
    assert WorkerSettings({}).resolve(given) == {
        "url": "db:5432/ann",
        "password": "a=b c",
        "token": "t0k",
        "table": "${topic}_${other:thing}",
    }


def test_an_unresolvable_reference_is_an_error_of_its_setting(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("b=1")
    given = {
        "x": f"${{file:{tmp_path}/a:c}}",
        "y": f"${{file:{tmp_path}/none:c}}",
        "z": f"${{directory:{tmp_path}:../a}}",
    }
    with pytest.raises(BadSettings) as raised:
        WorkerSettings({}).resolve(given)
    assert set(raised.value.problems) == {"x", "y", "z"}
    assert "No such file" in raised.value.problems["y"]


def test_a_provider_can_have_its_own_name_and_allowed_paths(tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a").write_text("b=1")
    (tmp_path / "out").write_text("b=1")
    start = "config.providers.mine"
    providers = WorkerSettings(
        {
            "config.providers": "mine",
            f"{start}.class": f"{OF_KAFKA}FileConfigProvider",
            f"{start}.param.allowed.paths": f"{tmp_path}/in",
        }
    )
    assert providers.resolve({"x": f"${{mine:{tmp_path}/in/a:b}}", "y": "${file:/a:b}"}) == {
        "x": "1",
        "y": "${file:/a:b}",
    }
    with pytest.raises(BadSettings, match=r"not within allowed\.paths"):
        providers.resolve({"x": f"${{mine:{tmp_path}/in/../out:b}}"})


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ({"config.providers": "a"}, "config.providers.a.class"),
        ({"config.providers": "a", "config.providers.a.class": "my.Vault"}, "config.providers.a.class"),
        ({"config.providers.b.class": "x"}, "config.providers.b.class"),
    ],
)
def test_unknown_or_undeclared_providers_are_rejected(settings: dict[str, str], name: str) -> None:
    with pytest.raises(BadSettings) as raised:
        WorkerSettings(settings)
    assert list(raised.value.problems) == [name]


def test_symbolic_links_are_followed_only_within_the_allowed_paths(tmp_path: Path) -> None:
    mount = tmp_path / "mount"
    (mount / "..data").mkdir(parents=True)
    (mount / "..data" / "password").write_text("inside")
    (mount / "password").symlink_to("..data/password")  # as Kubernetes mounts a secret
    (tmp_path / "secret").write_text("outside")
    (mount / "link").symlink_to(tmp_path / "secret")
    worker = WorkerSettings({"config.providers.directory.param.allowed.paths": str(mount)})
    assert worker.resolve({"x": f"${{directory:{mount}:password}}"}) == {"x": "inside"}
    with pytest.raises(BadSettings, match=r"not within allowed\.paths"):
        worker.resolve({"x": f"${{directory:{mount}:link}}"})


def test_a_directory_key_is_a_file_name_and_a_variable_has_no_path(tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    (tmp_path / "out").write_text("1")
    with pytest.raises(BadSettings) as raised:
        WorkerSettings({}).resolve({"x": f"${{directory:{tmp_path}/in:../out}}", "y": "${env:a:PATH}"})
    assert "is not the name of a file" in raised.value.problems["x"]
    assert "variables have no path" in raised.value.problems["y"]


def test_a_misspelt_limit_is_not_ignored() -> None:
    with pytest.raises(BadSettings, match=r"param\.allowed\.path: "):
        WorkerSettings({"config.providers.file.param.allowed.path": "/run/secrets"})
