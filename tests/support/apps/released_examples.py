"""The examples of a released commit, which run with that release's package or with today's."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.brokers.earlier_releases import REPOSITORY, source_of
from tests.support.brokers.process import clean_environment
from tests.support.cli.projects import MOLDAU, free_ports, running

_RUN_S = 240
# Runs a script whose temporary directory is kept, as that of a real installation would be.
_IN_KEPT_DIRECTORY = """
import contextlib, runpy, sys, tempfile
_, kept, *sys.argv = sys.argv
tempfile.TemporaryDirectory = lambda **_: contextlib.nullcontext(kept)
runpy.run_path(sys.argv[0], run_name="__main__")
"""


class Version:
    """Runs commands in an example's folder with one version of the package. All files are below `directory`."""

    def __init__(self, source: Path, folder: Path, directory: Path) -> None:
        self.source = source
        self.folder = folder
        self.data = directory / "data"
        home = {"HOME": str(directory), "XDG_STATE_HOME": str(directory / "state")}
        self.variables = {"PYTHONPATH": str(source), "PLATFORM_DATA": str(self.data), **home}

    def environment(self, variables: Mapping[str, str] | None = None) -> dict[str, str]:
        return {**clean_environment(), **self.variables, **(variables or {})}

    def python(self, *arguments: object, **variables: str) -> str:
        """Run Python to its successful end, and return its output."""
        command = [sys.executable, *map(str, arguments)]
        environment = self.environment(variables)
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=_RUN_S)
        assert done.returncode == 0, f"with {self.source}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def moldau(self, *arguments: object, **variables: str) -> str:
        return self.python("-m", "moldau", *arguments, **variables)

    def run_and_keep_data(self) -> str:
        """Run a run.py that works in a temporary directory, but in `data`."""
        self.data.mkdir()
        return self.python("-c", _IN_KEPT_DIRECTORY, self.data, self.folder / "run.py")

    def up_once(self, **variables: str) -> None:
        self.moldau("up", "--once", *free_ports(self.folder), **variables)

    @contextmanager
    def up(self, *flags: str, **variables: str) -> Iterator[dict[str, str]]:
        command = [*MOLDAU, "up", *free_ports(self.folder), *flags]
        with running(command, self.folder, self.data, self.variables | variables) as addresses:
            yield addresses

    @contextmanager
    def process(self, log: Path, *arguments: object) -> Iterator[subprocess.Popen[bytes]]:
        """Python, writing to `log`. It is killed at the end."""
        with log.open("wb") as output:
            command = [sys.executable, *map(str, arguments)]
            process = subprocess.Popen(command, cwd=self.folder, env=self.environment(), stdout=output, stderr=output)
        try:
            yield process
        finally:
            process.kill()
            process.wait()
            print(log.read_text())


def examples_of(release: str) -> list[str]:
    """Return the names of a release's examples. The list is empty in a checkout without its history."""
    command = ["git", "ls-tree", "-d", "--name-only", f"{release}:examples"]
    return subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True).stdout.splitlines()


def versions_of(release: str, example: str, directory: Path) -> tuple[Version, Version]:
    """The release's package and today's, both for the release's files of the example."""
    source = source_of(release, directory, "examples")
    folder = source / "examples" / example
    versions = Version(source, folder, directory), Version(REPOSITORY, folder, directory)
    for version in versions:
        assert version.python("-c", "import moldau; print(moldau.__file__)").startswith(str(version.source))
    return versions
