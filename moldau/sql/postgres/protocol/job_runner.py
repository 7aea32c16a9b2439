"""Runs the jobs of one session, and lets the other sessions of the same user see, cancel and end it."""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from threading import Event

from moldau.sql.postgres.backend import Activity, Backend, Job, Rows, SessionRequests, SessionSnapshot
from moldau.sql.postgres.protocol.channel import Channel
from moldau.sql.postgres.protocol.login import Client
from moldau.sql.postgres.protocol.messages import binary_flags, message
from moldau.sql.postgres.protocol.settings import duration_s
from moldau.sql.postgres.protocol.transaction import Status, Transaction

_SESSION_NAMES = ("set_config", "pg_backend_pid", "pg_cancel_backend", "pg_terminate_backend", "pg_stat_activity")
# Tools stop a query with these statements. The server runs them itself, because the queries that they should stop may
# occupy all of the user's query processes.
_SIGNAL = re.compile(
    r"""select \s+ (pg_catalog\.)? (?P<function>pg_cancel_backend|pg_terminate_backend) \(
    (?P<search>pid\) \s+ from \s+ (pg_catalog\.)? pg_stat_activity \s+ where \s+ pid \s* = \s*)?
    (?P<quote>'?) (?P<pid>[0-9]{1,10}) (?P=quote) (?(search)|\))""",
    re.VERBOSE,
)
_IDLE_STATES = {
    Status.IDLE: "idle",
    Status.OPEN: "idle in transaction",
    Status.FAILED: "idle in transaction (aborted)",
}
_SHOWN_QUERY_LENGTH = 1024


class JobRunner:
    """Runs one session's jobs with its login and settings. `all_runners` returns the runners of the whole server.

    Attributes:
        client: The client's login.
        transaction: The session's transaction and settings.
        pid: The random number that identifies the session.
        key: The pid and the secret that a CancelRequest must have.
        cancelled: Another thread sets this event to cancel the running statement.
        is_active: Whether a job has started since the last ReadyForQuery.
    """

    def __init__(
        self, channel: Channel, client: Client, backend: Backend, all_runners: Callable[[], Iterable[JobRunner]]
    ) -> None:
        self.client = client
        self.transaction = Transaction(client.settings)
        self.pid = secrets.randbits(31)
        self.key = self.pid.to_bytes(4) + secrets.token_bytes(4)
        self.cancelled = Event()
        self.is_active = False
        self._channel = channel
        self._backend = backend
        self._all_runners = all_runners
        self._start = datetime.now(UTC)
        self._query = ""
        self._query_start: datetime | None = None

    def run(self, job: Job) -> Rows:
        """Run a job, and apply its calls of functions such as `set_config`. Raise MoldauError if it fails."""
        self._query = job.text[:_SHOWN_QUERY_LENGTH]
        self._query_start = datetime.now(UTC)
        self.is_active = True
        job = job._replace(settings=self.transaction.settings)
        text = job.text.lower()
        if not job.copy and not job.parameter_oids and (call := _SIGNAL.fullmatch(text)):
            return self._signal(call, job)
        if any(name in text for name in _SESSION_NAMES):
            activities = [runner.activity() for runner in self._runners_of_user()]
            job = job._replace(sessions=SessionSnapshot(self.pid, activities, self.client.settings))
        timeout_s = duration_s(job.settings["statement_timeout"])
        rows = self._backend.run(self.client.login, job, self._is_cancelled, timeout_s)
        if rows.requests:
            self._apply(rows.requests)
        return rows

    def activity(self) -> Activity:
        """Return this session's row of `pg_stat_activity`. Any thread may call this method."""
        return Activity(
            pid=self.pid,
            usename=self.client.user,
            application_name=self.transaction.settings["application_name"],
            backend_start=self._start,
            query_start=self._query_start,
            state="active" if self.is_active else _IDLE_STATES[self.transaction.status],
            query=self._query,
        )

    def terminate(self, reason: str) -> None:
        """End this session, and tell the client why. Any thread may call this method."""
        self._channel.end(reason)

    def _is_cancelled(self) -> bool:
        return self.cancelled.is_set() or self._channel.is_disconnected()

    def _runners_of_user(self) -> list[JobRunner]:
        return [runner for runner in self._all_runners() if runner.client.identity == self.client.identity]

    def _signal(self, call: re.Match[str], job: Job) -> Rows:
        """Describe or run a statement that matches `_SIGNAL`."""
        rows = Rows([call["function"]], ["BOOLEAN"])
        if job.parameters is None:
            return rows
        self._backend.confirm(self.client.login)
        [is_binary] = binary_flags(job.formats, 1)
        pids = {int(call["pid"])} & {runner.pid for runner in self._runners_of_user()}
        if call["function"] == "pg_cancel_backend":
            self._apply(SessionRequests(cancelled_pids=pids))
        else:
            self._apply(SessionRequests(terminated_pids=pids))
        if pids or not call["search"]:
            false, true = (b"\0", b"\1") if is_binary else (b"f", b"t")
            rows.messages = memoryview(message(b"D", (1).to_bytes(2), 1, true if pids else false))
            rows.count = 1
        return rows

    def _apply(self, requests: SessionRequests) -> None:
        """Apply a query's requests. They are checked again here, because a query process is not trusted."""
        for name, value in requests.settings.items():
            self.transaction.set(name, value)
        for name, value in requests.local_settings.items():
            self.transaction.set(name, value, is_local=True)
        for runner in self._runners_of_user():
            if runner.pid in requests.terminated_pids:
                runner.terminate("terminating connection due to pg_terminate_backend")
            elif runner.pid in requests.cancelled_pids:
                runner.cancelled.set()
