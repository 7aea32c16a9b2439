"""After `kill -9`, a process on the same host with the same `state.dir` replaces the killed one immediately.

Otherwise the other processes take over after `session.timeout.ms`, by default 9 seconds.

Implementation:

Lets a restarted process take the place of a killed one, without waiting for its session to time out.

A running process locks a file in the state directory that names its transactional id and its member id. The next
process takes over a file that nobody has locked. If it names a member, that process was killed: the next one fences its
transaction and removes it from the group. The file outlives a clean stop too, because the cluster keeps each
transactional id for days, and counts it against a tenant's limit.
"""

from __future__ import annotations

import fcntl
import logging
import os
import re
import socket
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from itertools import count

from moldau.client.config import Connection
from moldau.client.groups.group_admin import coordinator_of
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
from moldau.streams.state import state_dir

logger = logging.getLogger("moldau.streams")

_FILE_BYTES = 4096
_INODE = "inode="
_KEPT_S = 7 * 86_400  # the default of transactional.id.expiration.ms


class ProcessIdentity:
    """This process's transactional id and member id, held until `close`."""

    def __init__(self, app: str, directory: str) -> None:
        self._app = app
        self._path = self._inode_line = ""
        self._handle: int | None = None
        self.transactional_id = f"{app}-{uuid.uuid4()}"
        self._killed_member = ""
        try:
            self._claim(directory)
        except OSError as error:
            logger.warning("a restart after a kill will wait for the session timeout: %s", error)

    def _claim(self, directory: str) -> None:
        state_dir.make(directory)
        _remove_expired(directory)
        for path in _candidates(directory):
            handle = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                os.close(handle)
                if isinstance(error, BlockingIOError):
                    continue
                raise
            self._path, self._handle = path, handle
            found = os.read(handle, _FILE_BYTES).decode(errors="replace").split("\n")
            self._inode_line = f"{_INODE}{os.fstat(handle).st_ino}"
            # Processes with the same id would fence each other for ever.
            is_copy = any(line.startswith(_INODE) and line != self._inode_line for line in found[2:3])
            if found[0].startswith(f"{self._app}-") and found[2:] and not is_copy:
                self.transactional_id, self._killed_member = found[:2]
            self.joined(self._killed_member)
            return

    def joined(self, member: str) -> None:
        """Record the member id that the group gave this process."""
        if self._handle is not None:
            with suppress(OSError):  # costs only time, after a kill
                os.pwrite(self._handle, f"{self.transactional_id}\n{member}\n{self._inode_line}\n".encode(), 0)

    @property
    def has_predecessor(self) -> bool:
        """Whether a killed process is still to be removed from the group."""
        return bool(self._killed_member)

    def remove_predecessor(self, connection: Connection) -> None:
        """Remove the killed process from the group. Raises MoldauError if the cluster cannot be reached."""
        if self._killed_member:
            request = LeaveGroupRequest(self._app, members=[MemberIdentity(self._killed_member)])
            with BrokerPool(connection) as brokers:
                # An error in the response means that it is gone already, or that its session will time out.
                coordinator_of(brokers, self._app)[0].ask(request, LeaveGroupResponse)
            self._killed_member = ""

    def close(self) -> None:
        if self._handle is not None:
            self.joined("")
            os.close(self._handle)
            self._handle = None


def _remove_expired(directory: str) -> None:
    """Remove old files that no process has locked. In containers, a host name may never come back."""
    for name in os.listdir(directory):
        path = os.path.join(directory, name)
        with suppress(OSError):  # it is locked, or another process has removed it
            if name.endswith(state_dir.PROCESS) and time.time() - os.stat(path).st_mtime > _KEPT_S:
                with open(path, "r+b") as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    os.unlink(path)


def _candidates(directory: str) -> Iterator[str]:
    """The files to try. Killed processes' come first, newest first: the group has probably dropped older members."""
    # With the host's name, so that a copied directory does not give two machines one identity.
    host = socket.gethostname()
    ranks: dict[str, tuple[bool, int]] = {}
    for name in os.listdir(directory):
        if re.fullmatch(rf"{re.escape(host)}-\d+{re.escape(state_dir.PROCESS)}", name):
            with suppress(FileNotFoundError), open(os.path.join(directory, name), "rb") as file:
                has_member = any(file.read(_FILE_BYTES).split(b"\n")[1:2])
                ranks[name] = has_member, os.fstat(file.fileno()).st_mtime_ns
    for name in sorted(ranks, key=ranks.__getitem__, reverse=True):
        yield os.path.join(directory, name)
    for slot in count():
        yield os.path.join(directory, f"{host}-{slot}{state_dir.PROCESS}")
