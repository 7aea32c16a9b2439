"""Runs the jobs of one login inside a query process. SQL sees only masked records."""

from __future__ import annotations

import json
import os
import pickle
import queue
import resource
import socket
import threading
import traceback
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Protocol

from moldau.client.config import Connection
from moldau.serialization.masks.rules import TopicMask
from moldau.serialization.registry_client import registry_client
from moldau.sql import Database, Limits
from moldau.sql.service.frames import HEADER, PAYLOAD_BYTES_MAX, Kind, frame
from moldau.sql.service.limits import SqlLimits
from moldau.sql.service.logins import ProcessLogin
from moldau.sql.service.record_masks import record_mask
from moldau.sql.topics.decoding import RecordMask

THREADS = 2
_MASKS_MAX = 1000


class Handler(Protocol):
    """Runs one server's jobs. Its constructor gets a function that opens the database, and the user's name."""

    database: Database

    def run(self, job: Any) -> Iterable[bytes | memoryview]:
        """Run a job, and return its output. The output also reports failures, except for fatal ones."""


def open_database(
    login: ProcessLogin, limits: SqlLimits, mask_of: Callable[[str], TopicMask] | None, **options: Any
) -> Database:
    """Return a locked-down database with the login and its masks. `options` are passed to Database.

    DuckDB gets half of the memory limit. The rest is for Python, for decoding records and for the cache of views.
    """
    masks: dict[str, tuple[TopicMask, RecordMask | None]] = {}

    def current_mask(topic: str) -> RecordMask | None:
        """Return the same object while a topic's mask is unchanged, because the cache of views compares identities."""
        assert mask_of is not None
        mask = mask_of(topic)
        if topic not in masks or masks[topic][0] != mask:
            if len(masks) >= _MASKS_MAX:
                masks.clear()
            masks[topic] = mask, record_mask(mask)
        return masks[topic][1]

    return Database(
        Connection(login.bootstrap, login.settings, login.timeout_s),
        registry_client(login.registry, login.settings) if login.registry else None,
        limits=Limits(
            memory_bytes=limits.memory_bytes // 2,
            rows_max=limits.rows_max,
            threads=THREADS,
            is_locked=True,
            view_cache_bytes=limits.cache_bytes,
        ),
        masks=current_mask if mask_of else None,
        **options,
    )


def is_fatal(error: Exception) -> bool:
    """Return whether the process must end after an error. After an internal error, DuckDB rejects all queries."""
    return is_out_of_memory(error) or str(error).startswith(("INTERNAL Error", "FATAL Error"))


def is_out_of_memory(error: Exception) -> bool:
    """Return whether an error means that a query or its result has reached the memory limit."""
    return isinstance(error, MemoryError) or str(error).startswith("Out of Memory") or "File too large" in str(error)


def serve(new_handler: Callable[[Callable[..., Database], str], Handler]) -> None:
    """Respond to the parent's frames, until the parent closes the socket that is this process's standard input."""
    parent = socket.socket(fileno=0)
    sending = threading.Lock()
    asking = threading.Lock()
    masks = queue.SimpleQueue[TopicMask]()

    def send(kind: Kind, payload: bytes | memoryview = b"") -> None:
        with sending:
            parent.sendall(frame(kind, payload))

    def ask_mask(topic: str) -> TopicMask:
        """Get a mask from the parent, which may use a login that this process must not have."""
        with asking:
            send(Kind.MASK, json.dumps(topic).encode())
            return masks.get()

    def run(job: Any) -> None:
        try:
            for piece in handler.run(job):
                for start in range(0, len(piece), PAYLOAD_BYTES_MAX):
                    send(Kind.OUTPUT, piece[start : start + PAYLOAD_BYTES_MAX])
            send(Kind.DONE)
        except BaseException as error:  # noqa: BLE001 - the parent must not wait for a job that has failed
            if isinstance(error, Exception) and is_out_of_memory(error):
                send(Kind.OUT_OF_MEMORY)
            else:
                traceback.print_exc()
                os._exit(1)

    _lower_limit(resource.RLIMIT_CORE, 0)  # disable core dumps, which would contain the password
    with parent.makefile("rb") as frames, ThreadPoolExecutor(1) as executor:
        while header := frames.read(HEADER.size):
            kind, length = HEADER.unpack(header)
            if kind == Kind.LOGIN:
                login, limits, has_masks = pickle.loads(frames.read(length))
                _lower_limit(resource.RLIMIT_FSIZE, limits.memory_bytes)  # limits the file that holds a result
                opener = partial(open_database, login, limits, ask_mask if has_masks else None)
                handler = new_handler(opener, login.user)
            elif kind == Kind.JOB:
                executor.submit(run, pickle.loads(frames.read(length)))
            elif kind == Kind.MASK:
                masks.put(pickle.loads(frames.read(length)))
            elif kind == Kind.CANCEL:
                handler.database.cancel()
            else:
                send(Kind.PROGRESS, json.dumps(handler.database.progress[:2]).encode())


def _lower_limit(kind: int, most: int) -> None:
    """Lower one of this process's resource limits to the given value, unless it is already lower."""
    current, _ = resource.getrlimit(kind)
    if current == resource.RLIM_INFINITY or most < current:
        resource.setrlimit(kind, (most, most))
