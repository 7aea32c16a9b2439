"""A bucket in memory, and the jobs of tiered storage as steps on a timeline.

A job is a greenlet that pauses at each request, so anything can happen between two of them. A request takes effect when
it arrives, even if its sender has timed out or died.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from greenlet import getcurrent, greenlet

from moldau.core.base.errors import MoldauError
from moldau.core.base.executors import DoneCallback, do_nothing
from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.jobs import Job
from moldau.core.log.remote.manifest import MANIFEST
from moldau.core.log.remote.object_store import Conflict, RemoteError, StoredObject
from tests.support.virtual_cluster.broker import BrokerProcess
from tests.support.virtual_cluster.timeline import Timeline

TIMEOUT_MS = 1000
LATE_MS = (300, 1500, 3000)  # until a stalled request arrives
FAULTS = ("rejected", "response lost", "stalled")


class MemoryStore:
    """An `ObjectStore`. As in S3, an object's version depends only on its content."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}

    def get(self, key: str) -> StoredObject | None:
        content = self.objects.get(key)
        return None if content is None else StoredObject(content, _version(content))

    def put(self, key: str, content: bytes) -> None:
        self.objects[key] = content

    def replace(self, key: str, content: bytes, version: str | None) -> str:
        if (_version(self.objects[key]) if key in self.objects else None) != version:
            raise Conflict(f"{key} was changed at the same time")
        self.objects[key] = content
        return _version(content)

    def keys(self, path: str) -> list[str]:
        return sorted(key for key in self.objects if key.startswith(f"{path}/"))

    def folders(self, path: str) -> list[str]:
        names = (key.removeprefix(f"{path}/").partition("/") for key in self.keys(path))
        return sorted({name for name, slash, _ in names if slash})

    def delete(self, keys: list[str]) -> None:
        for key in keys:
            self.objects.pop(key, None)

    def delete_folder(self, path: str) -> None:
        self.delete(self.keys(path))


def _version(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


class StoreService:
    """The store as all nodes see it. `faults` is the share of requests that fail; `down_until_ms` is by node."""

    def __init__(self, timeline: Timeline, seen: Counter[str]) -> None:
        self.store = MemoryStore()
        self.timeline = timeline
        self.seen = seen
        self.faults = 0.0
        self.delays_ms: tuple[int, ...] = (1,)
        self.down_until_ms: dict[int, float] = {}
        self.stalling: set[int] = set()  # the nodes whose next write of a manifest stalls


class VirtualJobs:
    """Replaces the child processes of one broker. It is also the `ObjectStore` of their jobs.

    `on_step` is called before a request is sent, and again while a write is on its way. It may end the process.
    """

    def __init__(self, process: BrokerProcess, service: StoreService) -> None:
        self.on_step: Callable[[], None] = do_nothing
        self._process = process
        self._service = service
        self._store = service.store
        self._bucket = Bucket(self, None, process.clock, do_nothing)
        self._running: dict[greenlet, None] = {}
        self._is_closed = False

    def run(self, job: Job, done: DoneCallback) -> None:
        running = greenlet(partial(self._work, job, done))
        self._running[running] = None
        self._service.timeline.after(0, self._resume, running)

    def reconfigure(self, config: object) -> None:
        """No setting matters here."""

    def close(self) -> None:
        self._is_closed = True

    def forget(self) -> None:
        """Unwind the interrupted jobs, when the simulation is over."""
        for running in list(self._running):
            running.parent = getcurrent()
            with suppress(OSError):  # their files were closed by the crash
                running.throw()

    def _resume(self, running: greenlet, *outcome: object) -> None:
        if not self._is_closed and not self._process.loop.ended:
            running.parent = getcurrent()
            running.switch(*outcome)

    def _work(self, job: Job, done: DoneCallback) -> None:
        result = None
        failure = None
        try:
            result = job.run(self._bucket, self._process.disk)
            result = msgspec.json.decode(msgspec.json.encode(result), type=job.result)
            self._service.seen[type(job).__name__] += 1
        except MoldauError as error:
            failure = error
        except OSError as error:
            failure = RemoteError(str(error))
        self._running.pop(getcurrent())
        self._process.loop.call_soon(done, result, failure)

    def _request(self, call: Callable[[], Any], *, writes: bool = False, fault: str = "") -> Any:
        service = self._service
        random = self._process.random
        running = getcurrent()
        timeline = service.timeline
        self.on_step()
        if writes:
            late = timeline.after(random.choice(LATE_MS), _outcome, call)
            self.on_step()
            late.cancel()
        if timeline.now_ms < service.down_until_ms.get(self._process.id, 0):
            fault = "rejected"
        elif not fault and random.random() < service.faults:
            fault = random.choice(FAULTS)
        delays_ms = service.delays_ms
        if fault:
            service.seen[fault] += 1
            if fault != "rejected":
                timeline.after(random.choice(LATE_MS if fault == "stalled" else delays_ms), _outcome, call)
            noticed_ms = TIMEOUT_MS if fault == "stalled" else random.choice(delays_ms)
            timeline.after(noticed_ms, self._resume, running, None, RemoteError(f"the request failed: {fault}"))
        else:
            back_ms = random.choice(delays_ms)
            timeline.after(
                random.choice(delays_ms), lambda: timeline.after(back_ms, self._resume, running, *_outcome(call))
            )
        assert running.parent is not None
        result, failure = running.parent.switch()
        if failure is not None:
            raise failure
        return result

    # -- `ObjectStore`

    def get(self, key: str) -> Any:
        return self._request(partial(self._store.get, key))

    def put(self, key: str, content: bytes) -> None:
        self._request(partial(self._store.put, key, content), writes=True)

    def replace(self, key: str, content: bytes, version: str | None) -> Any:
        service = self._service
        fault = ""
        if key.endswith(MANIFEST) and self._process.id in service.stalling:
            service.stalling.remove(self._process.id)
            fault = "stalled"

        def replace() -> str:
            stored = self._store.get(key)
            service.seen["outdated manifest"] += key.endswith(MANIFEST) and version != (stored and stored.version)
            return self._store.replace(key, content, version)

        return self._request(replace, writes=True, fault=fault)

    def folders(self, path: str) -> Any:
        return self._request(partial(self._store.folders, path))

    def delete_folder(self, path: str) -> None:
        """A listing and two deletions, so that a folder can be left half deleted."""
        keys = self._request(partial(self._store.keys, path))
        for half in filter(None, (keys[::2], keys[1::2])):
            self._request(partial(self._store.delete, half), writes=True)


def _outcome(call: Callable[[], Any]) -> tuple[Any, Conflict | None]:
    try:
        return call(), None
    except Conflict as conflict:
        return None, conflict
