"""Ends a database connection whose response will never come, so that its task fails and connects again.

TCP keepalive is not enough, because a proxy answers it even after losing the server. A plain deadline would be too
much, because a sort or a lock can keep a healthy connection silent for hours. So after a timeout, the watch asks the
server on a new connection whether the session is still at work.
"""

from __future__ import annotations

import logging
import threading
import time
from contextlib import suppress
from enum import Enum, auto
from typing import Protocol

from moldau.worker.liveness import tcp

logger = logging.getLogger("moldau.worker")

DEFAULT_TIMEOUT_MS = 15_000
UNKNOWN_S = 600.0  # how long a silence may last while the server cannot be asked
PROBE_TIMEOUT_S = 10
_CHECK_S = 1.0

timeout_s = DEFAULT_TIMEOUT_MS / 1000  # A Connect worker sets it for its whole process.


class SessionState(Enum):
    """What the server says about a silent session."""

    WORKING = auto()
    LOST = auto()  # the session has ended, or waits for its client
    UNKNOWN = auto()  # the server cannot be asked, or another server has responded


class Session(Protocol):
    """A driver's connection, as the watch's thread sees it."""

    @property
    def is_closed(self) -> bool:
        """Whether the connection needs no more watching."""

    def waiting_socket(self) -> int | None:
        """Return the socket's descriptor while a response is outstanding, and otherwise None."""

    def ask_server(self) -> SessionState:
        """Ask the server about this session, on a new connection."""


class SilenceJudge:
    """Decides from a series of measurements whether a connection is dead. It asks the server once per timeout."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._last_s = 0.0
        self._start_over()

    def _start_over(self) -> None:
        """Forget the last silence. The times are seconds since the start of a silence."""
        self._due_s = timeout_s
        self._working_s = 0.0
        self._seemed_lost = False

    def is_dead(self, silent_s: float) -> bool:
        """Take the length of the current silence, and return whether to end the connection."""
        if silent_s < self._last_s:
            self._start_over()
        self._last_s = silent_s
        if silent_s < self._due_s:
            return False
        state = self._session.ask_server()
        if state is SessionState.LOST:
            # Ask twice, because the session may just have finished, with its response still on the way.
            is_confirmed = self._seemed_lost
            self._seemed_lost = True
            return is_confirmed
        self._seemed_lost = False
        self._due_s = silent_s + timeout_s
        if state is SessionState.WORKING:
            self._working_s = silent_s
        return silent_s - self._working_s >= UNKNOWN_S


def watch(session: Session, server: str, *, sends_heartbeats: bool = False) -> None:
    """Watch a connection on a new thread, until it is closed. `server` names the server in the log.

    Sending data counts as progress, except with `sends_heartbeats`.
    """
    threading.Thread(target=_run, args=(session, server, not sends_heartbeats), name="silence", daemon=True).start()


def _run(session: Session, server: str, counts_sending: bool) -> None:
    def measure() -> float:
        if (descriptor := session.waiting_socket()) is None:
            return 0.0
        with tcp.duplicate(descriptor) as connection:
            return tcp.silence_s(connection, counts_sending=counts_sending)

    judge = SilenceJudge(session)
    while not session.is_closed:
        time.sleep(_CHECK_S)
        with suppress(OSError):  # the socket was just closed, or is a Unix socket
            silent_s = measure()
            if judge.is_dead(silent_s) and (descriptor := session.waiting_socket()) is not None:
                with tcp.duplicate(descriptor) as connection:
                    # Measure again. A response may have arrived, or the descriptor may have been closed and reused.
                    if measure() >= silent_s:
                        logger.warning(
                            "closing a connection to %s, which has sent nothing for %.0f s", server, silent_s
                        )
                        tcp.shut_down(connection)
                        return
