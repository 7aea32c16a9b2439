"""What a user installs: the wheel in an empty environment. Its contents are checked in test_release.py."""

from __future__ import annotations

import json
import subprocess
import sys
import venv
from pathlib import Path

import pytest

import moldau
from tests.support import requirements
from tests.support.brokers.process import clean_environment

ROOT = Path(__file__).parent.parent
LINES = 500

pytestmark = pytest.mark.external  # it needs a package index


def run(command: list[str], cwd: Path = ROOT) -> str:
    """Standard output of a command that must succeed."""
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=300, check=False, cwd=cwd, env=clean_environment()
    )
    assert done.returncode == 0, f"{' '.join(command)} ended with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("dist")
    run([sys.executable, "-m", "build", "--no-isolation", "--wheel", "--outdir", str(folder), str(ROOT)])
    (found,) = folder.glob("moldau-*.whl")
    return found


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The bin folder of an environment that holds the wheel and what it asks for, and nothing else."""
    folder = tmp_path_factory.mktemp("empty")
    venv.create(folder)
    pip = [sys.executable, "-m", "pip", "--python", str(folder / "bin" / "python")]
    recorded = str(ROOT / "requirements" / "dev.txt")
    command = [*pip, "install", "-q", "--no-compile", "--disable-pip-version-check", "-c", recorded, str(wheel)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode != 0 and "No matching distribution" in done.stderr:
        requirements.unavailable("a package index")
    assert done.returncode == 0, done.stderr
    return folder / "bin"


def test_an_installed_wheel_says_its_version(installed: Path) -> None:
    assert moldau.__version__ in run([str(installed / "moldau"), "version"], cwd=installed)


def test_importing_the_core_imports_no_client_and_nothing_heavy(installed: Path) -> None:
    heavy = ["confluent_kafka", "cryptography", "sqlalchemy", "opentelemetry", "starlette", "http", "rich", "click"]
    code = (
        f"import sys, moldau.core, moldau.core.server.broker; print([name for name in {heavy} if name in sys.modules])"
    )
    assert run([str(installed / "python"), "-c", code], cwd=installed).strip() == "[]"


def test_the_quickstart_runs_without_any_extra(installed: Path, tmp_path: Path) -> None:
    packages = {path.name for path in installed.parent.glob("lib/*/site-packages/*")}
    assert "moldau" in packages
    assert packages.isdisjoint({"cryptography", "sqlalchemy", "regex", "polars", "pyarrow", "yaml", "jinja2"})
    source = tmp_path / "app.log"
    source.write_text("".join(f"2026-11-24T12:00:{n % 60:02d}Z INFO line {n}\n" for n in range(LINES)))
    command = [str(installed / "moldau"), "quickstart", "--once", "--data-dir", str(tmp_path / "data")]
    summary = json.loads(run([*command, "--output", "json", str(source)], cwd=tmp_path))
    assert (summary["lines_read"], summary["lines_counted"]) == (LINES, LINES)
    assert summary["topic"]
