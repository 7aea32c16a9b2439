"""What makes a shell complete our commands."""

from __future__ import annotations

import subprocess
import sys

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_each_shell_gets_a_completion_script(shell: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["completion", shell]) == Exit.OK
    assert "_MOLDAU_COMPLETE" in capsys.readouterr().out


@pytest.mark.slow
def test_commands_are_completed() -> None:
    environment = {"_MOLDAU_COMPLETE": "bash_complete", "COMP_WORDS": "moldau gro", "COMP_CWORD": "1"}
    code = "import sys; sys.argv = ['moldau']; from moldau.cli.main import main; main()"
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["plain,group"]


def test_other_shells_are_not_known() -> None:
    assert run(["completion", "tcsh"]) == Exit.USAGE
