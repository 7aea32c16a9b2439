"""`make check` runs each unit test once, fails if any of its stages does, and names the files of the later stages."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parent.parent
MARKERS = "[pytest]\nmarkers =\n  slow\n  external\n"
RECORDED = "def test_it():\n    with open('ran', 'a') as ran:\n        ran.write(__name__ + '\\n')\n"
UNIT_FILES = [f"test_unit_{number}" for number in range(8)]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "pytest.ini").write_text(MARKERS)
    (tmp_path / "mypy.py").write_text("")  # `python -m mypy` finds this one first
    for name in UNIT_FILES:
        (tmp_path / f"{name}.py").write_text(RECORDED)
    return tmp_path


def check(project: Path) -> subprocess.CompletedProcess[str]:
    variables = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "SHARDS": "2", "TMPDIR": str(project)}
    command = [sys.executable, ROOT / "tools" / "check.py", "later.txt"]
    return subprocess.run(command, cwd=project, env=os.environ | variables, capture_output=True, text=True)


def test_each_unit_test_runs_once_and_files_with_other_tests_are_listed(project: Path) -> None:
    (project / "test_mixed.py").write_text(f"import pytest\n{RECORDED}@pytest.mark.slow\ndef test_slow():\n    1 / 0\n")
    (project / "test_never_imported.py").write_text("import pytest\npytestmark = pytest.mark.external\n1 / 0\n")
    done = check(project)
    assert done.returncode == 0, done.stdout
    assert sorted((project / "ran").read_text().split()) == ["test_mixed", *UNIT_FILES]
    assert (project / "later.txt").read_text().split() == ["test_mixed.py", "test_never_imported.py"]


@pytest.mark.parametrize(
    ("name", "source", "stage"),
    [
        ("mypy.py", "raise SystemExit('the cause')", "types"),
        ("test_failing.py", "def test_it():\n    raise ValueError('the cause')", "unit"),
    ],
    ids=["types", "unit"],
)
def test_a_failed_stage_fails_the_check_and_shows_its_cause(project: Path, name: str, source: str, stage: str) -> None:
    (project / name).write_text(source)
    done = check(project)
    assert done.returncode == 1
    assert "the cause" in done.stdout
    assert done.stdout.splitlines()[-1].startswith(f"FAILED: {stage}")
