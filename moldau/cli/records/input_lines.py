"""Reads the input of `produce` in batches of lines, as soon as they arrive."""

from __future__ import annotations

import os
import select
import stat
from collections.abc import Callable, Iterator

from moldau.core.base.text import LineSplitter

STANDARD_INPUT = "standard input"

_CHUNK = 1 << 20
_IDLE_S = 0.1


def line_batches(descriptor: int, idle: Callable[[], None] = lambda: None) -> Iterator[list[bytes]]:
    """Yield batches of lines from a file descriptor as they arrive, without their line ends.

    Input with a byte order mark is converted to UTF-8, and raises TextDecodeError if it is invalid. `idle` is called
    regularly while no input is available.
    """
    text = LineSplitter(STANDARD_INPUT)
    while True:
        while not select.select([descriptor], [], [], _IDLE_S)[0]:
            idle()
        chunk = os.read(descriptor, _CHUNK)
        if not chunk:
            break
        if lines := text.feed(chunk):
            yield lines
    if lines := text.end():
        yield lines


def prevalidate_file(descriptor: int, check: Callable[[list[bytes]], None] | None) -> None:
    """Validate all lines of a regular file, and then seek back. Do nothing for a pipe, which cannot be reread.

    Invalid text raises TextDecodeError. If `check` is given, it is called with each batch of lines and may raise too.
    """
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        return
    began = os.lseek(descriptor, 0, os.SEEK_CUR)
    text = LineSplitter(STANDARD_INPUT)
    while chunk := os.read(descriptor, _CHUNK):
        lines = text.feed(chunk)
        if check is not None:
            check(lines)
        elif not text.recodes:
            break
    else:
        lines = text.end()
        if check is not None:
            check(lines)
    os.lseek(descriptor, began, os.SEEK_SET)
