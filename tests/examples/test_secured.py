"""The secured example does what its page says."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.external


def run_example(*flags: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(ROOT / "examples" / "secured" / "run.py"), *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, cwd=ROOT)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def test_one_team_is_onboarded_and_runs_its_pipeline() -> None:
    assert "totals of red: {'apple': 7, 'cherry': 20}" in run_example("--one-team").stdout


@pytest.mark.prove
def test_two_teams_run_the_same_pipeline_and_share_a_topic() -> None:
    done = run_example()
    assert "totals of red: {'apple': 7, 'cherry': 20}" in done.stdout
    assert "totals of blue: {'plum': 11}" in done.stdout
    assert "cherry" in done.stdout.partition("$ moldau consume red-orders")[2]
    denied = [line for line in done.stdout.splitlines() if "User:blue/admin" in line and "topic red.orders" in line]
    assert denied, done.stdout
    assert "as they were written" in done.stdout
