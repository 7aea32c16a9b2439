"""Members in processes of their own, and what becomes of their partitions: who owned what from when to when."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from itertools import pairwise
from typing import NamedTuple

from tests.support import requirements
from tests.support.peer import SOURCES, java
from tests.support.waiting import wait_until

Command = Callable[[str], list[str]]


def librdkafka(bootstrap: str) -> list[str]:
    return [sys.executable, "-m", "tests.support.clients.member_host", bootstrap]


def java_client(bootstrap: str) -> list[str]:
    requirements.need_peer()
    requirements.need("javac")
    return java(str(SOURCES / "MemberHost.java"), bootstrap)


class Held(NamedTuple):
    """A partition that a member owned, by the monotonic clock in ns."""

    part: str
    since: int
    until: int
    member: str


class Watch:
    """What members of any number of hosts tell."""

    def __init__(self) -> None:
        self.owned: dict[str, dict[str, int]] = {}
        self.seen: list[str] = []
        self.history: list[Held] = []
        self.left: set[str] = set()
        self.failures: list[str] = []
        self._lock = threading.Lock()

    def hear(self, line: str) -> None:
        told = json.loads(line)
        name = told["member"]
        event = told["event"]
        at = told["at"]
        with self._lock:
            owned = self.owned.setdefault(name, {})
            if event == "given":
                owned.update(dict.fromkeys(told["parts"], at))
            elif event == "taken":
                self._end(name, told["parts"], at)
            elif event == "seen":
                self.seen += told["values"]
            elif event == "left":
                self.left.add(name)
            else:
                self.failures.append(line)

    def killed(self, names: set[str], at: int) -> None:
        """Members are gone without a word."""
        with self._lock:
            for name in names:
                self._end(name, list(self.owned.get(name, {})), at)

    def _end(self, name: str, parts: list[str], at: int) -> None:
        for part in parts:
            since = self.owned[name].pop(part, None)
            if since is not None:
                self.history.append(Held(part, since, at, name))

    def shared_by(self, names: set[str], count: int) -> bool:
        """Whether just these members own `count` partitions between them, each some."""
        with self._lock:
            assert not self.failures, self.failures
            owned = {name: set(parts) for name, parts in self.owned.items() if parts}
        return owned.keys() == names and len(set().union(*owned.values())) == count == sum(map(len, owned.values()))

    def overlaps(self) -> list[tuple[Held, Held]]:
        """Partitions that two members owned at the same time."""
        now = time.monotonic_ns()
        with self._lock:
            open_now = [Held(part, at, now, name) for name, parts in self.owned.items() for part, at in parts.items()]
            rows = sorted([*self.history, *open_now])
        return [(one, later) for one, later in pairwise(rows) if one.part == later.part and later.since < one.until]


class Host:
    """A process with members, which tell `watch`. As a context manager it is killed at exit."""

    def __init__(self, command: list[str], watch: Watch) -> None:
        self.watch = watch
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self._members: set[str] = set()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __enter__(self) -> Host:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self.watch.hear(line)

    def join(self, name: str, group: str, subscription: str, protocol: str = "consumer", instance: str = "-") -> None:
        self._members.add(name)
        self._say(f"join {name} {group} {protocol} {subscription} {instance}")

    def leave(self, name: str) -> None:
        """Close a member as a program would, and wait until it is."""
        self._say(f"leave {name}")
        wait_until(lambda: name in self.watch.left, f"{name} has left")
        self._members.discard(name)

    def empty(self) -> None:
        """Let everybody leave."""
        for name in sorted(self._members):
            self.leave(name)

    def kill(self) -> None:
        """kill -9 of the process and all members in it."""
        was_running = self._process.poll() is None
        self._process.kill()
        at = time.monotonic_ns()
        self._reader.join()  # what they said before: heard later, it would make them owners again
        if was_running:
            self.watch.killed(self._members, at)
        with self._process:  # closes its pipes
            pass

    def _say(self, line: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(line + "\n")
        self._process.stdin.flush()
