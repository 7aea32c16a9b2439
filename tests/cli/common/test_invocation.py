"""What is said to type works as typed: in this terminal, and in a new one."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from moldau.cli.common.invocation import activation_command, command_prefix, with_invocation


@pytest.fixture
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A virtual environment in a project below the home directory, not active."""
    project = tmp_path / "my project"
    folder = project / ".venv" / "bin"
    folder.mkdir(parents=True)
    for name in ("moldau", "python", "activate"):
        (folder / name).touch(0o755)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setattr(sys, "prefix", str(project / ".venv"))
    monkeypatch.setattr(sys, "executable", str(folder / "python"))
    monkeypatch.chdir(project)
    return folder


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        (".venv/bin/moldau", ".venv/bin/moldau"),
        ("/lib/moldau/__main__.py", ".venv/bin/python -m moldau"),
        ("/usr/bin/pytest", "moldau"),
    ],
)
def test_hints_use_the_typed_command_in_an_inactive_environment(
    environment: Path, monkeypatch: pytest.MonkeyPatch, typed: str, said: str
) -> None:
    monkeypatch.setattr(sys, "argv", [typed])
    assert command_prefix() == said
    assert with_invocation("`moldau serve` starts a broker") == f"`{said} serve` starts a broker"
    assert activation_command() == "source ~/'my project/.venv/bin/activate'"
    (environment / "activate").unlink()
    assert activation_command() == "alias moldau=~/'my project/.venv/bin/moldau'"


def test_an_active_environment_is_not_active_in_a_new_terminal(
    environment: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", f"{environment}:/nowhere")
    monkeypatch.setattr(sys, "argv", [str(environment / "moldau")])
    assert command_prefix() == "moldau"
    assert activation_command().startswith("source ")


def test_a_command_on_the_path_needs_no_prefix_or_activation(
    environment: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As pipx and `uv tool` install it: a link from a folder of the path."""
    (tmp_path / "moldau").symlink_to(environment / "moldau")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "moldau")])
    assert command_prefix() == "moldau"
    assert activation_command() == ""
