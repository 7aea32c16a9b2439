"""A child process ends when its parent is killed."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.macos import macos_variables

CHILD = """
import os, signal, sys
from moldau.core.base.orphans import signal_when_orphaned
signal.alarm(30)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
parent = os.getppid()
print(signal_when_orphaned(parent), flush=True)
os.kill(parent, signal.SIGKILL)
print(signal.sigwait([signal.SIGTERM]).name, signal_when_orphaned(parent))
"""


@pytest.mark.parametrize("variables", [{}, macos_variables()], ids=["this system", "macOS"])
def test_a_child_gets_sigterm_when_its_parent_is_killed_and_can_tell_that_it_is_gone(variables: dict[str, str]) -> None:
    command = ["/bin/sh", "-c", '"$0" -c "$1"; true', sys.executable, CHILD]
    assert (
        subprocess.run(command, capture_output=True, text=True, env=os.environ | variables).stdout
        == "True\nSIGTERM False\n"
    )
