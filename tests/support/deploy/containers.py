"""Containers without an engine: each has its own root file system, process ids, host name and address.

A Compose file, a chart or a unit runs with its own commands, variables, ports, paths and users. There are no resource
limits and no seccomp filter. The network has no route to the machine or beyond it. Needs root and Linux namespaces.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from moldau.cli.common.addresses import join_address
from tests.support import requirements
from tests.support.deploy.deploy_files import ROOT
from tests.support.deploy.image import Image
from tests.support.waiting import wait_until

PATIENCE_S = 200.0  # several interpreters start at once, and their health checks too
HEALTH_PORT = 9644
_PROGRAMS = ("unshare", "nsenter", "setpriv", "chroot", "ip", "mount", "curl", "socat")
_HOSTS_BYTES = 16384
# They may be on other file systems than /, which an overlay does not show.
_CHECKOUT_PATHS = sorted({ROOT, Path(sys.prefix), Path(sys.base_prefix)} - {Path("/usr")})


def need() -> None:
    """End the test unless containers can run here."""
    for program in _PROGRAMS:
        requirements.need(program)
    script = """
        ip link add br0 type bridge
        mount -t tmpfs tmpfs /mnt; mkdir /mnt/upper /mnt/work
        mount -t overlay -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work overlay /mnt
    """
    probe = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "sh", "-euc", script]
    if subprocess.run(probe, capture_output=True, timeout=60).returncode != 0:
        requirements.unavailable("root, with the right to create namespaces and overlay mounts")


def children_of(pid: int) -> list[int]:
    with suppress(FileNotFoundError, ProcessLookupError):
        return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    return []


class Mount(NamedTuple):
    """A folder or a file of this machine that a container sees."""

    source: Path
    read_only: bool = False


class Spec(NamedTuple):
    """What a container is created from. `mounts` are keyed by their paths inside, and `user` overrides the image's."""

    image: Image
    environment: Mapping[str, str] = {}
    mounts: Mapping[str, Mount] = {}
    user: str = ""
    extra_group: int | None = None
    read_only: bool = False
    host_network: bool = False


class Subnet(NamedTuple):
    """The addresses of a network: `prefix` and a number, which is 1 for the host. `ip address` takes the `options`."""

    prefix: str
    options: str

    def address(self, number: int) -> str:
        return f"{self.prefix}{number}"


IPV4 = Subnet("10.89.0.", "/24")
IPV6 = Subnet("fd00:89::", "/64 nodad")


class _Namespaces:
    """A process that only holds namespaces. It ends with its standard input."""

    def __init__(self, unshare: Sequence[str], script: str) -> None:
        command = [*unshare, "sh", "-euc", f"{script}\nip link set lo up; echo ready; exec cat"]
        self._holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.pid = self._holder.pid
        self.enter_network = ["nsenter", f"--target={self.pid}", "--net"]
        assert self._holder.stdout is not None
        assert self._holder.stdout.readline() == b"ready\n"

    def ip(self, arguments: str) -> None:
        subprocess.run([*self.enter_network, "ip", *arguments.split()], check=True, timeout=60)

    def end(self) -> None:
        self._holder.communicate(timeout=60)


class Container:
    """One container. `Network.add` creates it, and `start` runs its main process as process 1."""

    def __init__(self, name: str, number: int, spec: Spec, directory: Path, host: _Namespaces, subnet: Subnet) -> None:
        self.name = name
        self.spec = spec
        self._host = host
        self.address = subnet.address(1 if spec.host_network else number)
        self.log = directory / f"{name}.log"
        self._hosts = directory / f"{number}.hosts"
        self._layers = directory / f"{number}.layers"
        self._root = self._layers / "root"
        self._main: subprocess.Popen[bytes] | None = None
        self._proxies: list[subprocess.Popen[bytes]] = []
        self._layers.mkdir()
        self._hosts.touch()
        self._hosts.chmod(0o644)
        self.set_hosts({})
        unshare = [*host.enter_network, "unshare"] if spec.host_network else ["unshare", "--net"]
        self._namespaces = _Namespaces([*unshare, "--mount", "--uts"], self._mount_script())
        if not spec.host_network:
            host.ip(f"link add port{number} type veth peer name eth0 netns {self._namespaces.pid}")
            host.ip(f"link set port{number} master br0 up")
            self._namespaces.ip(f"address add {self.address}{subnet.options} dev eth0")
            self._namespaces.ip("link set eth0 up")

    def start(self, arguments: Sequence[str]) -> None:
        """Start the main process. Its output goes to `log`."""
        own_ids = ["unshare", "--pid", "--kill-child", f"--mount-proc={self._root}/proc"]
        command = [*self._enter(self._namespaces.pid), *own_ids, *self._inside(arguments, {})]
        with self.log.open("ab") as log:
            main = self._main = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(lambda: children_of(main.pid) or main.poll() is not None)

    def call(self, *arguments: str, text: str = "", **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a command to its end: beside the main process like `docker exec`, or alone if there is none."""
        enter = [*self._enter(self.pid), "--pid"] if self.running else self._enter(self._namespaces.pid)
        command = [*enter, *self._inside(arguments, environment)]
        return subprocess.run(command, input=text, capture_output=True, text=True, timeout=PATIENCE_S)

    def output(self, *arguments: str, text: str = "", **environment: str) -> str:
        """Like `call`, but require the exit code 0 and return the standard output."""
        done = self.call(*arguments, text=text, **environment)
        assert done.returncode == 0, f"{arguments} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def get(self, url: str, *options: str) -> str:
        """Return the content of a page, followed by its status. `options` are curl's, with paths of this machine."""
        return self._run_tool("curl", "-sS", "--connect-timeout", "5", "-w", "%{http_code}", *options, url).stdout

    def accepts(self, address: str, port: int) -> bool:
        """Return whether a connection from this container to that port is accepted."""
        target = f"TCP:{join_address(address, port)},connect-timeout=5"
        return self._run_tool("socat", "-u", "/dev/null", target).returncode == 0

    def wait_until_healthy(self) -> None:
        """Repeat the image's health check until it passes."""

        def is_healthy() -> bool:
            assert self.running, self.log.read_text()
            # Each check starts an interpreter, so they begin only when the broker has its port open.
            return self.accepts("localhost", HEALTH_PORT) and self.call(*self.spec.image.health_check).returncode == 0

        wait_until(is_healthy, f"{self.name} is healthy", timeout_s=PATIENCE_S)

    def publish(self, host_address: str, host_port: int, port: int) -> None:
        """Forward a port of the host's network to the container."""
        ends = (
            f"TCP-LISTEN:{host_port},bind={host_address},fork,reuseaddr,nodelay",
            f"TCP:{self.address}:{port},nodelay",
        )
        command = [*self._host.enter_network, "unshare", "--pid", "--kill-child", "socat", *ends]
        self._proxies.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL))

    def set_hosts(self, addresses: Mapping[str, str]) -> None:
        """Replace the host names that the container knows besides its own."""
        lines = ["127.0.0.1 localhost", f"{self.address} {self.name}"]
        lines += [f"{address} {name}" for name, address in addresses.items() if name != self.name]
        with self._hosts.open("r+b", buffering=0) as hosts:  # one write of a fixed size: no reader finds it empty
            hosts.write("\n".join(lines).encode().ljust(_HOSTS_BYTES, b"\n"))

    @property
    def pid(self) -> int:
        """The id that the running main process has on this machine."""
        assert self._main is not None
        (pid,) = children_of(self._main.pid)
        return pid

    @property
    def running(self) -> bool:
        return self._main is not None and self._main.poll() is None

    def wait(self) -> int:
        """Wait until the main process has ended, and return its exit code."""
        assert self._main is not None
        return self._main.wait(PATIENCE_S)

    def send(self, signal_number: int) -> None:
        """Send a signal to the main process, if it still runs."""
        for pid in children_of(self._main.pid) if self._main and self.running else ():
            with suppress(ProcessLookupError):
                os.kill(pid, signal_number)

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code."""
        self.send(signal.SIGTERM)
        return self.wait()

    def end(self) -> None:
        """Kill its processes and remove its namespaces."""
        if self.running:
            self.send(signal.SIGKILL)
            self.wait()
        for proxy in self._proxies:
            proxy.kill()
            proxy.wait(60)
        self._namespaces.end()

    def _enter(self, pid: int) -> list[str]:
        return ["nsenter", f"--target={pid}", "--net", "--mount", "--uts"]

    def _run_tool(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a program of this machine, which the image does not have, in the container's network."""
        command = (*self._enter(self._namespaces.pid), *command)
        return subprocess.run(command, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True, timeout=100)

    def _inside(self, arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
        """Return the command that runs `arguments` in the root file system, as the user, without capabilities."""
        image = self.spec.image
        user, group = (self.spec.user or image.user).split(":")
        groups = "--clear-groups" if self.spec.extra_group is None else f"--groups={self.spec.extra_group}"
        rights = [f"--reuid={user}", f"--regid={group}", groups, "--no-new-privs", "--bounding-set=-all"]
        variables = {"HOME": "/", "HOSTNAME": self.name, **image.environment, **self.spec.environment, **environment}
        return [
            "chroot",
            str(self._root),
            "/usr/bin/setpriv",
            *rights,
            "--pdeathsig=keep",
            "/usr/bin/env",
            "-i",
            "-C",
            image.directory,
            *(f"{key}={value}" for key, value in variables.items()),
            *arguments,
        ]

    def _mount_script(self) -> str:
        """Return the commands that lay out the root file system. Writes to it stay in memory."""
        image = self.spec.image
        mounts = dict(sorted({**self.spec.mounts, "/etc/hosts": Mount(self._hosts)}.items()))
        script = [
            f"umask 022; hostname {self.name}; mount --bind {self._hosts} /etc/hosts",
            f"mount -t tmpfs tmpfs {self._layers}; cd {self._layers}; mkdir upper work root",
            f"mount -t overlay -o lowerdir={image.root},upperdir=upper,workdir=work overlay root",
            f"mkdir -p root{image.directory}; rm -f root/etc/resolv.conf; touch root/etc/resolv.conf",
            "mount -t proc proc root/proc; mount -t sysfs -o ro sysfs root/sys",
            "mount --bind /dev root/dev; mount -t tmpfs tmpfs root/dev/shm",
        ]
        if not image.is_built:
            for path in _CHECKOUT_PATHS:
                # The user must reach a checkout in root's home directory too.
                script += [f"chmod -f o+x {shlex.quote(f'root{parent}')} || true" for parent in path.parents]
                mounts[str(path)] = Mount(path, read_only=True)
        for place, (source, read_only) in mounts.items():
            target = shlex.quote(f"root{place}")
            create = f"mkdir -p {target}" if source.is_dir() else f"install -D /dev/null {target}"
            script.append(f"test -e {target} || {create}")
            script.append(f"mount --bind {'-o ro' if read_only else ''} {shlex.quote(str(source))} {target}")
        if self.spec.read_only:
            script.append("mount -o remount,bind,ro root")
        return "\n".join(script)


class Network:
    """A host with a bridge for containers. Leaving the context ends all of them."""

    def __init__(self, directory: Path, subnet: Subnet = IPV4) -> None:
        self._directory = directory
        self._subnet = subnet
        self.host_address = subnet.address(1)
        self._containers: list[Container] = []
        self._last_number = 1
        self._addresses: Mapping[str, str] = {}
        self._host: _Namespaces

    def add(self, name: str, spec: Spec, *, listed: bool = True) -> Container:
        """Create a container with a new address. If it is `listed`, the others find it by its name."""
        self._last_number += 1
        container = Container(name, self._last_number, spec, self._directory, self._host, self._subnet)
        self._containers.append(container)
        own = {name: container.address} if listed and not spec.host_network else {}
        self.set_addresses({**self._addresses, **own})
        return container

    def remove(self, container: Container) -> None:
        self._containers.remove(container)
        container.end()

    def set_addresses(self, addresses: Mapping[str, str]) -> None:
        """Replace the host names. Containers in the host's network do not see them."""
        self._addresses = addresses
        for container in self._containers:
            if not container.spec.host_network:
                container.set_hosts(addresses)

    def volume(self, name: str, user: int = 0, group: int = 0, mode: int = 0o755) -> Path:
        """Return the folder of a volume. The owner and the mode apply only if it is new."""
        path = self._directory / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            os.chown(path, user, group)
            path.chmod(mode)
        return path

    def __enter__(self) -> Self:
        need()
        # A bridge without an address of its own would take that of a port, and change it when the port is removed.
        bridge = "ip link add br0 address 02:00:00:00:00:01 type bridge; ip link set br0 up"
        address = f"ip address add {self.host_address}{self._subnet.options} dev br0"
        self._host = _Namespaces(["unshare", "--net"], f"{bridge}; {address}")
        return self

    def __exit__(self, *_error: object) -> None:
        for container in self._containers:
            container.end()
        self._host.end()
