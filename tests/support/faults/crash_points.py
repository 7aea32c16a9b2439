"""Stopping the machine at one chosen change of the disk, for tests that go through all of them."""

from __future__ import annotations

from typing import Any

from tests.support.scale import proving

CHANGES = (
    "open_append",
    "open_write",
    "writev",
    "pwrite",
    "truncate",
    "sync_data",
    "sync_directory",
    "sync_filesystem",
    "write_file",
    "rename",
    "unlink",
    "make_directory",
    "remove_directory",
)


def points_to_try(count: int, how: str) -> range:
    """Return all `count` points for a power cut. Other kinds of stop get a sample, except in `make prove`."""
    if how == "power":
        return range(count)
    stride = 1 if proving() else 11  # odd, because the tests tear the write at every second point
    return range({"torn": 1, "torn otherwise": 2}.get(how, 0) % stride, count, stride)


class Stop(BaseException):
    """The machine stops here."""


class CrashTrigger:
    """Burns at the `at`-th change of the disk, before it is made; with None it counts only.

    `torn` burns in the middle of a write instead: a part of its bytes is there.
    """

    def __init__(self, files: Any, at: int | None, *, torn: bool = False) -> None:
        self.count = 0
        self._at = at
        self._files = files
        torn_writes = {"writev": self._torn_append, "pwrite": self._torn_write} if torn else {}
        for name in CHANGES:
            files.before(name, torn_writes.get(name, self._change))

    def _change(self, *_: Any) -> None:
        if self.count == self._at:
            raise Stop
        self.count += 1

    def _torn_write(self, handle: int, data: Any, position: int) -> None:
        if self.count == self._at:
            self._files.inner.pwrite(handle, bytes(data)[: len(data) // 2], position)
            raise Stop
        self.count += 1

    def _torn_append(self, handle: int, buffers: Any) -> None:
        if self.count == self._at:
            whole = b"".join(bytes(buffer) for buffer in buffers)
            self._files.inner.writev(handle, [whole[: len(whole) // 2]])
            raise Stop
        self.count += 1
