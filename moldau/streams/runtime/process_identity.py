"""Lets a restarted process take the place of a killed one, without waiting for its session to time out.

A running process locks a file in the state directory that names its transactional id and its member id. A file that
nobody has locked was left by a killed process: the next one fences its transaction and removes it from the group.
"""

from __future__ import annotations

import fcntl
import logging
import os
import re
import socket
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


class ProcessIdentity:
    """This process's transactional id and member id, held until `close`."""

    def __init__(self, app: str, directory: str) -> None:
        self._app = app
        self._path = ""
        self._handle: int | None = None
        self.transactional_id = f"{app}-{uuid.uuid4()}"
        self._killed_member = ""
        try:
            self._claim(directory)
        except OSError as error:
            logger.warning("a restart after a kill will wait for the session timeout: %s", error)

    def _claim(self, directory: str) -> None:
        state_dir.make(directory)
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
            if found[0].startswith(f"{self._app}-") and found[2:]:
                self.transactional_id, self._killed_member = found[:2]
            self.joined(self._killed_member)
            return

    def joined(self, member: str) -> None:
        """Record the member id that the group gave this process."""
        if self._handle is not None:
            with suppress(OSError):  # costs only time, after a kill
                os.pwrite(self._handle, f"{self.transactional_id}\n{member}\n".encode(), 0)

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
            with suppress(OSError):
                os.unlink(self._path)
            os.close(self._handle)
            self._handle = None


def _candidates(directory: str) -> Iterator[str]:
    """The files to try. Existing ones come first, newest first: the group has probably dropped the older members."""
    # With the host's name, so that a copied directory does not give two machines one identity.
    host = socket.gethostname()
    written: dict[str, int] = {}
    for name in os.listdir(directory):
        if re.fullmatch(rf"{re.escape(host)}-\d+{re.escape(state_dir.PROCESS)}", name):
            with suppress(FileNotFoundError):  # its process has just ended
                written[name] = os.stat(os.path.join(directory, name)).st_mtime_ns
    for name in sorted(written, key=written.__getitem__, reverse=True):
        yield os.path.join(directory, name)
    for slot in count():
        yield os.path.join(directory, f"{host}-{slot}{state_dir.PROCESS}")
