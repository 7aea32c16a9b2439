"""Processes that live as in containers, without an engine: a network, host names and file systems of their own.

What a compose file, a chart or a unit says is run as it stands: the same commands, variables, ports, paths and users.
Only the image is missing: programs come from the environment that the tests run in. Needs root and Linux' namespaces.
Everything ends with the network, and nothing of it is seen from outside.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

import pytest

USER = 10001  # the image's
PATIENCE_S = 200.0  # several interpreters start at once, and their health checks too
PROGRAMS = Path(sys.executable).parent
CHECKOUT = Path(__file__).parents[3]
_NEEDED = ("unshare", "nsenter", "setpriv", "ip", "mount")
_HOLD = "ip link set lo up && echo ready && exec cat"
# New folders for mounts appear on top of the machine's own files, and only there.
_LAYERS = """
mount -t tmpfs tmpfs /mnt
for place in etc var run; do
    mkdir -p /mnt/$place /mnt/.$place
    mount -t overlay -o lowerdir=/$place,upperdir=/mnt/$place,workdir=/mnt/.$place overlay /$place
done
"""


def need() -> None:
    """Skip the test where no namespaces may be made: most places where tests run have no root."""
    lacking = [name for name in _NEEDED if shutil.which(name) is None]
    script = f"{_LAYERS} ip link add br0 type bridge"
    tried = ["unshare", "--net", "--mount", "--uts", "--propagation", "private", "sh", "-euc", script]
    if lacking or subprocess.run(tried, capture_output=True, timeout=60).returncode != 0:
        pytest.skip("no network and file systems of their own may be made for processes here")


class _Namespace:
    """A process that does nothing but hold its namespaces; it ends with its standard input."""

    def __init__(self, options: Sequence[str], script: str = "") -> None:
        self.holder = subprocess.Popen(
            ["unshare", *options, "sh", "-euc", f"{script}\n{_HOLD}"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self.holder.stdout is not None
        assert self.holder.stdout.readline() == b"ready\n"

    def run(self, *command: str) -> None:
        subprocess.run(self.inside("-n", *command), check=True, timeout=60)

    def inside(self, *command: str) -> list[str]:
        return ["nsenter", "--target", str(self.holder.pid), *command]

    def end(self) -> None:
        for pipe in (self.holder.stdin, self.holder.stdout):
            if pipe is not None:
                pipe.close()
        self.holder.wait(30)


class Container:
    """One of them. `mounts`: folders and files of this machine by their place inside."""

    def __init__(self, network: Network, names: Sequence[str], address: str, mounts: Mapping[str, Path]) -> None:
        self.names = names
        self.address = address
        self.log = network.directory / f"{names[0]}.log"
        self._network = network
        script = [_LAYERS, f"hostname {names[0]}", f"mount --bind {network.hosts} /etc/hosts"]
        for place in sorted(mounts, key=lambda place: (place == "/tmp", place)):  # what is mounted may be in there
            source = mounts[place]
            make = f"mkdir -p {place}" if source.is_dir() else f"mkdir -p {Path(place).parent}; touch {place}"
            script += [make, f"mount --bind {source} {place}"]
        if "/tmp" in mounts and CHECKOUT.is_relative_to("/tmp"):  # what is tested stays where it is
            script.insert(1, f"mkdir /mnt/checkout; mount --bind {CHECKOUT} /mnt/checkout")
            script += [f"mkdir -p {CHECKOUT}", f"mount --move /mnt/checkout {CHECKOUT}"]
        options = ["--net", "--mount", "--uts", "--propagation", "private"]
        self._namespace = _Namespace(options, "\n".join(script))
        self._processes: list[subprocess.Popen[bytes]] = []

    def join(self, bridge: _Namespace, number: int) -> None:
        """Plug it into the network."""
        port = f"port{number}"
        pid = str(self._namespace.holder.pid)
        bridge.run("ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", pid)
        bridge.run("ip", "link", "set", port, "master", "br0", "up")
        self._namespace.run("ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        self._namespace.run("ip", "link", "set", "eth0", "up")

    def command(self, arguments: Sequence[str], environment: Mapping[str, str], user: int = USER) -> list[str]:
        """`arguments` as an unprivileged user inside, with these variables and no others."""
        path = f"PATH={PROGRAMS}:/usr/bin:/bin"
        variables = [path, "PYTHONDONTWRITEBYTECODE=1", *(f"{key}={value}" for key, value in environment.items())]
        as_user = ["setpriv", "--reuid", str(user), "--regid", "0", "--clear-groups", "--no-new-privs"]
        return [*self._namespace.inside("-n", "-m", "-u"), *as_user, "env", "-i", "-C", "/", *variables, *arguments]

    def start(self, arguments: Sequence[str], environment: Mapping[str, str], user: int = USER) -> None:
        """Its main process. What it says goes to `log`."""
        with self.log.open("ab") as log:
            self._processes.append(
                subprocess.Popen(
                    self.command(arguments, environment, user), stdin=subprocess.DEVNULL, stdout=log, stderr=log
                )
            )

    def call(self, *arguments: str, text: str = "", **environment: str) -> subprocess.CompletedProcess[str]:
        """A further process, to its end, as by `docker exec`."""
        return subprocess.run(
            self.command(arguments, environment), input=text, capture_output=True, text=True, timeout=100
        )

    @property
    def running(self) -> bool:
        return all(process.poll() is None for process in self._processes)

    def wait(self) -> int:
        """The exit code of the process that was started last. It then no longer counts for `running`."""
        code = self._processes[-1].wait(PATIENCE_S)
        self._processes.pop()
        return code

    def stop(self) -> list[int]:
        """SIGTERM; the exit codes."""
        for process in self._processes:
            process.terminate()
        return [process.wait(60) for process in self._processes]

    def end(self) -> None:
        for process in self._processes:
            if process.poll() is None:
                process.kill()
            process.wait(60)
        self._namespace.end()


class Network:
    """The containers' network. As a context manager everything in it is ended."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.hosts = directory / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        self.containers: list[Container] = []
        self._bridge: _Namespace

    def add(self, *names: str, mounts: Mapping[str, Path] | None = None) -> Container:
        """A container that the others find by these names, also those that are there already."""
        number = len(self.containers) + 2
        made = Container(self, names, f"10.89.0.{number}", mounts or {})
        self.containers.append(made)
        made.join(self._bridge, number)
        with self.hosts.open("a") as hosts:
            hosts.write(f"{made.address} {' '.join(names)}\n")
        return made

    def folder(self, name: str, user: int = USER) -> Path:
        """A volume: a folder that belongs to a user."""
        path = self.directory / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            os.chown(path, user, 0)
        return path

    def __enter__(self) -> Self:
        self._bridge = _Namespace(["--net"], "ip link add br0 type bridge; ip link set br0 up")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for container in self.containers:
            if kind is not None and container.log.exists():
                print(f"--- {container.names[0]}\n{container.log.read_text(errors='replace')[-4000:]}", file=sys.stderr)
            with contextlib.suppress(subprocess.TimeoutExpired):
                container.end()
        self._bridge.end()
