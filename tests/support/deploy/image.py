"""The file systems that containers run in: the image of deploy/Dockerfile, or this machine with the checkout.

The build contacts no image registry. `python -m tests.support.deploy.image fetch`, as root, puts a stand-in for the
base image into the user's cache: the same Debian release from debootstrap, with conda-forge's Python in /usr/local.
To build on another image, set MOLDAU_BASE_IMAGE to a name that `buildah pull` accepts.
"""

from __future__ import annotations

import ast
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support import peer, requirements
from tests.support.deploy import programs
from tests.support.deploy.deploy_files import DEPLOY, ROOT, command, dockerfile, last_stage

PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
# The options with which pip reaches its index from this machine.
_PIP_OPTIONS = ("index-url", "extra-index-url", "trusted-host", "proxy", "cert")


@dataclass(frozen=True)
class Image:
    """A root file system, and what an engine needs to know to run it."""

    root: Path
    user: str
    directory: str
    environment: Mapping[str, str]
    entrypoint: Sequence[str]
    health_check: Sequence[str]
    volumes: Sequence[str]

    @property
    def is_built(self) -> bool:
        return self.root != Path("/")


def checkout() -> Image:
    """Return this machine with the checkout's programs, and with the user and the commands of the Dockerfile."""
    settings = {instruction.word: instruction.rest for instruction in last_stage()}
    environment = dict(pair.split("=", 1) for pair in settings["ENV"].split())
    return Image(
        root=Path("/"),
        user=settings["USER"],
        directory=settings["WORKDIR"],
        environment={**environment, "PATH": f"{Path(sys.executable).parent}:{PATH}", "PYTHONDONTWRITEBYTECODE": "1"},
        entrypoint=command("ENTRYPOINT"),
        health_check=command("HEALTHCHECK"),
        volumes=settings["VOLUME"].split(),
    )


def build(directory: Path) -> Image:
    """Build deploy/Dockerfile. Everything that buildah stores is in `directory`."""
    requirements.need("buildah")
    base = os.environ.get("MOLDAU_BASE_IMAGE")
    if not base and not _stand_in().exists():
        requirements.unavailable("a base image (python -m tests.support.deploy.image fetch)")
    _buildah(directory, "tag", _buildah(directory, "pull", "-q", base or f"docker-archive:{_stand_in()}"), _base_name())
    # Only Docker's format has a health check.
    options = ["--isolation=chroot", "--pull-never", "--format=docker", *_pip_mounts(directory)]
    _buildah(directory, "build", *options, "-f", str(DEPLOY / "Dockerfile"), "-t", "moldau", str(ROOT))
    config = json.loads(_buildah(directory, "inspect", "--type=image", "moldau"))["Docker"]["config"]
    return Image(
        root=Path(_buildah(directory, "mount", _buildah(directory, "from", "--pull-never", "moldau"))),
        user=config["User"],
        directory=config["WorkingDir"],
        environment=dict(pair.split("=", 1) for pair in config["Env"]),
        entrypoint=[*config["Entrypoint"], *(config.get("Cmd") or [])],
        health_check=config["Healthcheck"]["Test"][1:],
        volumes=list(config["Volumes"]),
    )


def fetch() -> None:
    """Create the stand-in for the base image, unless it exists. Raises CalledProcessError or FileNotFoundError."""
    target = _stand_in()
    if target.exists():
        return
    version, _, release = _base_name().removeprefix("python:").split("-")
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=target.parent) as name:
        work = Path(name)
        root = work / "root"
        # The packages that Python's slim image adds to Debian's.
        packages = ["--variant=minbase", "--include=ca-certificates,netbase,tzdata"]
        # In its own mount namespace, debootstrap cannot leave a mount in a folder that is then removed.
        subprocess.run(["unshare", "--mount", "debootstrap", *packages, release, root, *_debian_mirror()], check=True)
        for unused in ("usr/local", "var/cache/apt"):
            shutil.rmtree(root / unused)
        programs.install(root / "usr/local", "--relocate-prefix=/usr/local", f"python={version}", "pip")
        container = _buildah(work, "from", "scratch")
        _buildah(work, "add", container, str(root), "/")
        _buildah(work, "config", f"--env=PATH={PATH}", '--cmd=["python3"]', container)
        _buildah(work, "commit", "--format=docker", container, f"docker-archive:{work / 'image.tar'}")
        (work / "image.tar").rename(target)


def _base_name() -> str:
    (name,) = {instruction.rest.split()[0] for instruction in dockerfile() if instruction.word == "FROM"}
    return name


def _stand_in() -> Path:
    return peer.home().with_name(f"{_base_name().replace(':', '-')}.tar")


def _buildah(directory: Path, *arguments: str) -> str:
    """Run buildah and return its output. The driver vfs works on any file system, and leaves no mounts."""
    storage = [f"--root={directory}/storage", f"--runroot={directory}/run", "--storage-driver=vfs"]
    return subprocess.check_output(["buildah", *storage, *arguments], text=True).strip()


def _debian_mirror() -> list[str]:
    """Return the mirror that apt uses, or nothing on a machine that does not run Debian."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    return subprocess.check_output(query, text=True).split()[:1] if shutil.which("apt-get") else []


def _pip_mounts(directory: Path) -> list[str]:
    """Return buildah's options that lend the build this machine's pip configuration. The image does not keep it."""
    options = {}
    listed = subprocess.check_output([sys.executable, "-m", "pip", "config", "list"], text=True)
    for line in sorted(listed.splitlines(), key=lambda line: line.startswith(":env:")):  # variables win over files
        key, _, value = line.partition("=")
        if (option := key.rpartition(".")[2]) in _PIP_OPTIONS:
            options[option] = " ".join(ast.literal_eval(value).split())
    mounts = [f"--volume={directory}/pip.conf:/etc/pip.conf:ro"]
    if "cert" in options:
        mounts.append(f"--volume={options['cert']}:/etc/pip.pem:ro")
        options["cert"] = "/etc/pip.pem"
    (directory / "pip.conf").write_text("[global]\n" + "".join(f"{key} = {value}\n" for key, value in options.items()))
    return mounts


if __name__ == "__main__":
    if sys.argv[1:] != ["fetch"]:
        sys.exit("usage: python -m tests.support.deploy.image fetch")
    fetch()
