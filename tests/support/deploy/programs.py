"""Compose, Helm and the programs of Kubernetes: conda-forge's builds, in the user's cache.

`python -m tests.support.deploy.programs fetch` installs them with micromamba.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support import peer
from tests.support.requirements import unavailable

PACKAGES = {
    "docker-compose": "docker-compose=5.5",
    "helm": "kubernetes-helm=4.2",
    "etcd": "etcd=3.4",
    "kubectl": "kubernetes-client=1.34",
    "kube-apiserver": "kubernetes-server=1.34",
    "kube-controller-manager": "kubernetes-server=1.34",
}


def _path(program: str) -> Path:
    return peer.home().with_name(PACKAGES[program].replace("=", "-")) / "bin" / program


def need(program: str) -> str:
    """Return the path of one of these programs. End the test if it has not been fetched."""
    if not _path(program).exists():
        unavailable(f"{program} (python -m tests.support.deploy.programs fetch)")
    return str(_path(program))


def install(prefix: Path, *arguments: str) -> None:
    """Create an environment of conda-forge's packages. Raises CalledProcessError or FileNotFoundError."""
    options = ["-y", "-q", "-p", str(prefix), "-c", "conda-forge", "--override-channels"]
    subprocess.run(["micromamba", "create", *options, *arguments], check=True)


def fetch() -> None:
    """Install the programs that are missing."""
    for program, package in PACKAGES.items():
        if not _path(program).exists():
            install(_path(program).parents[1], package)


if __name__ == "__main__":
    if sys.argv[1:] != ["fetch"]:
        sys.exit("usage: python -m tests.support.deploy.programs fetch")
    fetch()
