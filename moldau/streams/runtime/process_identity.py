"""Lets a restarted process replace a killed process, without waiting for the group's session timeout.

A running process locks a file in the state directory that holds its transactional id and its member id. A new process
on the same host takes over an unlocked file. If that file still has a member id, its owner was killed. The new process
then fences the old transaction, and removes the old member from the group.

The file is also kept after a clean stop, so that its transactional id is reused. A new id at each start would be
wasteful: the cluster keeps each id for days, and counts it against the tenant's limit.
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
# An unused identity file is kept for this long. The value is the default of transactional.id.expiration.ms.
_KEPT_S = 7 * 86_400


class ProcessIdentity:
    """This process's transactional id and member id, held until `close`."""

    def __init__(self, app: str, directory: str) -> None:
        """Claim a transactional id from a file in `directory`, so that a restarted process can reuse the id."""
        self._app = app
        self._path = self._inode_line = ""
        self._handle: int | None = None
        self.transactional_id = f"{app}-{uuid.uuid4()}"
        self.predecessor = ""  # the member id of a killed process that is still to be removed from the group
        try:
            self._claim(directory)
        except OSError as error:
            logger.warning("a restart after a kill will wait for the session timeout: %s", error)

    def _claim(self, directory: str) -> None:
        """Lock the first free file in `directory`, and reuse the transactional id that an earlier process left there.

        If that process was killed, the file also has its member id. The member id is remembered for
        `remove_predecessor`.
        """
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
            self._path = path
            self._handle = handle
            lines = os.read(handle, _FILE_BYTES).decode(errors="replace").split("\n")
            self._inode_line = f"{_INODE}{os.fstat(handle).st_ino}"
            # Ignore a copied file, because processes with the same id would fence each other forever.
            is_copy = any(line.startswith(_INODE) and line != self._inode_line for line in lines[2:3])
            if lines[0].startswith(f"{self._app}-") and lines[2:] and not is_copy:
                self.transactional_id, self.predecessor = lines[:2]
            self.joined(self.predecessor)
            return

    def joined(self, member: str) -> None:
        """Record the member id that the group gave this process."""
        if self._handle is not None:
            with suppress(OSError):  # a failure only slows the restart after a kill
                os.pwrite(self._handle, f"{self.transactional_id}\n{member}\n{self._inode_line}\n".encode(), 0)

    def remove_predecessor(self, connection: Connection) -> None:
        """Remove the killed process from the group. Raise MoldauError if the cluster cannot be reached."""
        if self.predecessor:
            request = LeaveGroupRequest(self._app, members=[MemberIdentity(self.predecessor)])
            with BrokerPool(connection) as brokers:
                # Ignore an error in the response. Either the member is already gone, or its session will time out.
                coordinator_of(brokers, self._app)[0].ask(request, LeaveGroupResponse)
            self.predecessor = ""

    def close(self) -> None:
        if self._handle is not None:
            self.joined("")
            os.close(self._handle)
            self._handle = None


def _remove_expired(directory: str) -> None:
    """Remove old identity files that no process has locked.

    Such files accumulate in containers, where each start may have a new host name.
    """
    for name in os.listdir(directory):
        path = os.path.join(directory, name)
        with suppress(OSError):  # skip a file that is locked or already removed
            if name.endswith(state_dir.PROCESS) and time.time() - os.stat(path).st_mtime > _KEPT_S:
                with open(path, "r+b") as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    os.unlink(path)


def _candidates(directory: str) -> Iterator[str]:
    """Yield the paths of the identity files to try, first the existing files and then new ones.

    The files of killed processes come first, newest first. A process that was killed long ago matters less, because the
    consumer group has probably dropped it already.
    """
    # File names include the host name, so that a copied directory does not give two machines one identity.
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
