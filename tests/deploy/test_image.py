"""The image: linted, and built where a container engine runs."""

from __future__ import annotations

import json
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import requirements
from tests.support.deploy.deploy_files import DEPLOY, ROOT, command, dockerfile, last_stage

WORDS = {"ARG", "COPY", "ENTRYPOINT", "ENV", "EXPOSE", "FROM", "HEALTHCHECK", "LABEL", "RUN", "STOPSIGNAL", "USER"}


def test_the_dockerfile_has_valid_instructions_and_pinned_base_images() -> None:
    every = dockerfile()
    assert {each.word for each in every} <= WORDS | {"VOLUME", "WORKDIR"}
    assert all(":" in each.rest for each in every if each.word == "FROM"), "a base image without a version"
    assert command("ENTRYPOINT")[0] == command("HEALTHCHECK")[0] == "moldau"


def test_the_image_runs_as_a_non_root_user_and_stops_by_sigterm() -> None:
    stage = last_stage()
    words = [each.word for each in stage]
    (user,) = [each.rest for each in stage if each.word == "USER"]
    assert int(user.split(":")[0]) >= 1000
    assert not {"RUN", "COPY"} & set(words[words.index("USER") :]), "what is made after USER belongs to that user"
    assert ("STOPSIGNAL", "SIGTERM") in stage


def test_files_that_the_dockerfile_copies_exist_and_are_not_ignored() -> None:
    kept = [line.removeprefix("!") for line in (ROOT / ".dockerignore").read_text().splitlines() if line[:1] == "!"]
    for each in dockerfile():
        if each.word == "COPY" and not each.rest.startswith("--from"):
            for source in each.rest.split()[:-1]:
                assert (ROOT / source).exists(), source
                assert source in kept, source


def test_hadolint_has_nothing_to_say() -> None:
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        pytest.skip("hadolint is for x86 only")
    linter = Path(sys.executable).parent / "hadolint"
    if not linter.exists():
        requirements.unavailable("hadolint")
    done = subprocess.run([linter, DEPLOY / "Dockerfile"], capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (0, "")


@pytest.mark.slow
def test_the_build_stage_builds_a_wheel_from_the_files_that_it_copies(tmp_path: Path) -> None:
    """Without a container: the files that the stage copies, and its command, in this environment."""
    source = tmp_path / "source"
    source.mkdir()
    stage = dockerfile()[: len(dockerfile()) - len(last_stage())]
    for each in stage:
        if each.word == "COPY":
            *names, target = each.rest.split()
            for name in names:
                if (ROOT / name).is_dir():
                    shutil.copytree(ROOT / name, source / target, ignore=shutil.ignore_patterns("__pycache__"))
                else:
                    shutil.copy(ROOT / name, source / target)
    (run,) = [json.loads(each.rest) for each in stage if each.word == "RUN"]
    assert run[:4] == ["python", "-m", "pip", "wheel"]
    command = [sys.executable, *run[1:], "--no-build-isolation", "-q"]
    command[command.index("/dist")] = str(tmp_path / "dist")
    done = subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr
    (wheel,) = (tmp_path / "dist").iterdir()
    assert wheel.name.startswith("moldau-")


def engine() -> str:
    """A container engine that runs. Its absence is no missing tool: most places where tests run have none."""
    for name in ("docker", "podman"):
        path = shutil.which(name)
        if path and subprocess.run([path, "info"], capture_output=True, timeout=60).returncode == 0:
            return path
    pytest.skip("no container engine runs here; the entry point is tested as a process")


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_image_builds_and_serves() -> None:
    path = engine()
    build = [path, "build", "-q", "-f", str(DEPLOY / "Dockerfile"), "-t", "moldau-test", str(ROOT)]
    done = subprocess.run(build, capture_output=True, text=True, timeout=800)
    if re.search(r"(?i)no such host|connection refused|i/o timeout|toomanyrequests", done.stderr):
        pytest.skip("the base image cannot be had here")
    assert done.returncode == 0, done.stderr
    said = subprocess.run([path, "run", "--rm", "moldau-test", "--help"], capture_output=True, text=True, timeout=100)
    assert "--container" in said.stdout
