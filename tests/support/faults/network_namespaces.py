"""A network namespace for each node, so that packets can be dropped in one direction, as a broken switch does.

    clients (this machine) --- router --- node 1, node 2, ...

All of it belongs to processes that end with this one; then the kernel takes the interfaces away. Needs root.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from types import TracebackType
from typing import Self

# Addresses for tests of networks (RFC 2544). Each network takes one /24 of them, each link a /28 of that.
ALL = "198.18.0.0/15"
NETWORKS = tuple(f"198.{second}.{third}" for second in (18, 19) for third in range(256))


def possible() -> bool:
    """Whether this user may make namespaces here."""
    if os.geteuid() != 0 or not all(map(shutil.which, ("ip", "unshare", "nsenter"))):
        return False
    return subprocess.run(["unshare", "-n", "true"], capture_output=True, check=False).returncode == 0


class Namespace:
    """One network namespace, held by a process that only waits."""

    def __init__(self) -> None:
        self.holder = subprocess.Popen(
            ["unshare", "-n", "sh", "-c", "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,  # Ctrl-C is for the tests, which end this in order
        )
        assert self.holder.stdout is not None
        self.holder.stdout.readline()  # it is inside by now
        self.ip("link", "set", "lo", "up")

    @property
    def entrance(self) -> tuple[str, ...]:
        """Words before a command that is to run inside, with the same process id.

        In a session of its own: Linux shares out the CPU by session, so that a node is not starved by its clients.
        """
        return ("setsid", "nsenter", f"--net=/proc/{self.holder.pid}/ns/net")

    def ip(self, *words: str) -> None:
        _run(*self.entrance, "ip", *words)

    def close(self) -> None:
        self.holder.communicate()


class Network:
    """Nodes 1 to `nodes`, which reach each other and are reached from this machine."""

    def __init__(self, nodes: int) -> None:
        self._router = Namespace()
        self._nodes = {id: Namespace() for id in range(1, nodes + 1)}
        self._dropped: list[tuple[str, str]] = []
        self._prefix = self._connect_this_machine()
        self._router.ip("addr", "add", f"{self._prefix}.2/28", "dev", "clients")
        self._router.ip("link", "set", "clients", "up")
        _run(*self._router.entrance, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        for id, node in self._nodes.items():
            port = f"node{id}"
            self._router.ip("link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", str(node.holder.pid))
            self._router.ip("addr", "add", f"{self._prefix}.{16 * id + 1}/28", "dev", port)
            self._router.ip("link", "set", port, "up")
            node.ip("addr", "add", f"{self.address(id)}/28", "dev", "eth0")
            node.ip("link", "set", "eth0", "up")
            node.ip("route", "add", "default", "via", f"{self._prefix}.{16 * id + 1}")

    def address(self, node: int) -> str:
        return f"{self._prefix}.{16 * node + 2}"

    def entrance(self, node: int) -> tuple[str, ...]:
        return self._nodes[node].entrance

    def drop(self, sender: int, receiver: int) -> None:
        """From now on nothing arrives that one node sends to another; the other way stays open."""
        pair = (self.address(sender), self.address(receiver))
        self._router.ip("rule", "add", "from", pair[0], "to", pair[1], "blackhole")
        self._dropped.append(pair)

    def heal(self) -> None:
        """Everything arrives again."""
        while self._dropped:
            sender, receiver = self._dropped.pop()
            self._router.ip("rule", "del", "from", sender, "to", receiver, "blackhole")

    def _connect_this_machine(self) -> str:
        """Make the link to the router in the first of our networks that nobody uses; its prefix."""
        link = self._link = f"moldau{os.getpid()}"
        _run(
            "ip", "link", "add", link, "type", "veth", "peer", "name", "clients", "netns", str(self._router.holder.pid)
        )
        _run("ip", "link", "set", link, "up")
        # Stays when the link has gone: a client that is still running then shall not ask the default gateway.
        _run("ip", "route", "replace", "unreachable", ALL)
        used = subprocess.run(["ip", "-4", "route"], capture_output=True, text=True, check=True).stdout
        prefix = next(each for each in NETWORKS if f"{each}." not in used)
        _run("ip", "addr", "add", f"{prefix}.1/28", "dev", link)
        _run("ip", "route", "add", f"{prefix}.0/24", "via", f"{prefix}.2")
        return prefix

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        _run("ip", "link", "del", self._link)
        for namespace in (*self._nodes.values(), self._router):
            namespace.close()


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr.strip()}"
