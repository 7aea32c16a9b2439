"""A copy of an example as a project for `moldau up`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support.apps.platform_project import Project

EXAMPLES = Path(__file__).parents[3] / "examples"
FREE_PORTS = ("--set=broker.listener=127.0.0.1:0", "--set=connect.listener=127.0.0.1:0")


def copy_of(example: str, directory: Path) -> Project:
    modules = {path.stem: path.read_text() for path in (EXAMPLES / example).glob("*.py")}
    return Project(directory, (EXAMPLES / example / "platform.toml").read_text(), **modules)


def sample(project: Project, *arguments: str) -> str:
    """Run its sample.py, and return what that prints."""
    return subprocess.check_output([sys.executable, project.directory / "sample.py", *arguments], text=True)
