"""The settings of tiered storage in the commands that print, collect or convert settings."""

from __future__ import annotations

import base64
import tarfile
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.common.platform_file import PartKind
from moldau.cli.main import run
from moldau.cli.platform import missing_extras
from moldau.cli.platform.parts.messages import PartSpec
from tests.support.brokers.in_process import InProcessBroker

KEY = base64.b64encode(bytes(range(32))).decode()


@pytest.fixture
def settings(tmp_path: Path) -> str:
    path = tmp_path / "server.properties"
    lines = [f"keys=first:{KEY}", "s3.access.key.id=name", "s3.secret.access.key=hunter2"]
    path.write_text("".join(f"moldau.remote.storage.{line}\n" for line in lines))
    return str(path)


def test_config_show_hides_the_secrets(settings: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["config", "show", settings]) == Exit.OK
    shown = capsys.readouterr().out
    assert (shown.count("[hidden]"), KEY in shown, "hunter2" in shown) == (2, False, False)


@pytest.mark.slow
def test_a_debug_bundle_redacts_them_in_logs(tmp_path: Path, settings: str) -> None:
    (log := tmp_path / "broker.log").write_text(f"started with {KEY} and hunter2\n")
    with InProcessBroker(tmp_path / "data") as broker:
        places = ["-c", settings, "--data-dir", str(tmp_path / "data"), "-b", f"127.0.0.1:{broker.port}"]
        assert run(["debug", "bundle", str(tmp_path / "bundle.tgz"), "--log", str(log), *places]) == Exit.OK
    with tarfile.open(tmp_path / "bundle.tgz") as archive:
        text = b"".join(file.read() for file in map(archive.extractfile, archive) if file).decode()
    assert ("started with" in text, KEY in text, "hunter2" in text) == (True, False, False)


@pytest.mark.parametrize(("url", "extras"), [("s3://archive", "console, tiered"), ("file:///archive", "console")])
def test_a_platform_needs_the_extra_for_a_bucket(monkeypatch: pytest.MonkeyPatch, url: str, extras: str) -> None:
    monkeypatch.setattr(missing_extras, "find_spec", lambda _: None)
    broker = PartSpec(PartKind.BROKER, "broker", values={"moldau.remote.storage.url": url})
    hint = missing_extras.extras_hint([broker, PartSpec(PartKind.CONSOLE, "console")], ["No module named 'jinja2'"])
    assert (hint or "").startswith(f"missing extras: {extras}.")


@pytest.mark.parametrize("is_enabled", [False, True])
def test_a_migration_warns_of_kafkas_remote_segments(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], is_enabled: bool
) -> None:
    (path := tmp_path / "server.properties").write_text(f"remote.log.storage.system.enable={is_enabled}\n")
    assert run(["config", "migrate", str(path)]) == Exit.OK
    assert ("whose remote segments Moldau cannot read" in capsys.readouterr().err) == is_enabled
