"""Connects the PostgreSQL port to the cluster's logins and to the query service."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import msgspec

from moldau.client.errors import LoginFailed, Unreachable
from moldau.client.net.user_logins import TOKEN, LoginTarget, first_accepted, has_password, subject_of
from moldau.core.base.errors import ConfigError, KafkaError
from moldau.core.net.access_token import expiry_of
from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import MaskingRules
from moldau.sql.errors import ClusterError, LimitExceeded, QueryCancelled, QueryError
from moldau.sql.postgres.protocol.copy_statement import CopyOptions
from moldau.sql.postgres.protocol.errors import PostgresError
from moldau.sql.service.limits import SqlLimits
from moldau.sql.service.logins import QueryLogin
from moldau.sql.service.queries import QueryService

TOKEN_EXPIRED = "the access token has expired; connect with a new one, such as that of `moldau login --print-token`"
_HANDLER = "moldau.sql.postgres.query_child:PostgresHandler"
_NO_MESSAGES = memoryview(b"")
_ERRORS = {error.__name__: error for error in (ClusterError, LimitExceeded, QueryCancelled)}


class Activity(msgspec.Struct):
    """One session, as `pg_stat_activity` shows it."""

    pid: int
    usename: str
    application_name: str
    backend_start: datetime
    query_start: datetime | None
    state: str
    query: str


class SessionSnapshot(NamedTuple):
    """What a query may know about its own session, and about the other sessions of its user."""

    own_pid: int
    activities: list[Activity]
    initial_settings: Mapping[str, str]


class SessionRequests(msgspec.Struct):
    """The changes to sessions that a query asks for. `local_settings` overrides `settings` for one transaction."""

    settings: dict[str, str] = {}
    local_settings: dict[str, str] = {}
    cancelled_pids: set[int] = set()
    terminated_pids: set[int] = set()


class Job(NamedTuple):
    """One statement for a query process.

    `parameters` has the bytes of each parameter, and whether they are binary. If it is None, the statement is only
    described. `formats` has the client's format codes for the result. With `copy`, the rows are encoded for COPY.
    `sessions` is set only if the text names a function or table that needs it.
    """

    text: str
    parameter_oids: Sequence[int] = ()
    parameters: Sequence[tuple[bytes | None, bool]] | None = ()
    formats: Sequence[int] = ()
    settings: Mapping[str, str] = {}
    copy: CopyOptions | None = None
    sessions: SessionSnapshot | None = None


class Rows(msgspec.Struct, omit_defaults=True):
    """The outcome of a job.

    A query process sends the messages first. The other fields follow as JSON, and then the JSON's length in four bytes.
    """

    columns: list[str] = []
    types: list[str] = []
    count: int = 0
    messages: Any = _NO_MESSAGES  # a memoryview of one DataRow message for each row, or of CopyData messages
    parameter_oids: list[int] = []
    warnings: list[str] = []
    error: tuple[str, str] | None = None  # the exception's class name and message
    error_state: str = ""  # the SQLSTATE, if the exception has one
    requests: SessionRequests | None = None

    def take(self, count: int) -> Rows:
        """Remove up to `count` rows from the start, and return them."""
        count = min(count, self.count)
        end = 0
        if count == self.count:
            end = len(self.messages)
        else:
            for _ in range(count):
                end += 1 + int.from_bytes(self.messages[end + 1 : end + 5])
        taken = self.messages[:end]
        self.messages = self.messages[end:] or _NO_MESSAGES
        self.count -= count
        return Rows(self.columns, self.types, count, taken)


class Backend:
    """Checks the logins of the port's clients, and runs their jobs. Its methods block, and are thread-safe."""

    def __init__(self, target: LoginTarget, limits: SqlLimits, masking: MaskingRules) -> None:
        self._target = target
        self._masks = ServerMasks(masking, [target])
        self._service = QueryService(_HANDLER, limits, self._masks)

    def needs_password(self) -> bool:
        """Return whether the cluster has logins. Raise Unreachable if it is down.

        Raise ConfigError if the cluster identifies users only by their certificates.
        """
        if self._target.mechanisms():
            return True
        if any(map(self._target.connection.settings.get, ("ssl.certificate.location", "ssl.certificate.pem"))):
            raise ConfigError(
                "the broker's listener has no SASL login, so every SQL client would get the rights of this server's "
                "client certificate; connect to a listener that requires SASL"
            )
        return False

    def log_in(self, user: str, password: str) -> QueryLogin:
        """Check a user's password or access token at the broker. Raise LoginFailed if it is wrong, or Unreachable.

        With a token, the login is named after the token's subject. The broker does not check the name in `user`.
        """
        target = self._target
        if not self.needs_password():
            return QueryLogin(target.connection, user, target.registry)
        if not user or not password:
            raise LoginFailed("a name and a password are needed")
        expires_s = expiry_of(password) if TOKEN in target.mechanisms() else 0
        # The broker tolerates a token that has just expired, but this session would end at once.
        is_token = expires_s > time.time()
        tokens = [target.with_token(password)] if is_token else []
        try:
            connection = first_accepted([*tokens, *target.with_password(user, password)])
        except (KafkaError, LoginFailed) as error:
            if expires_s and not is_token:
                raise LoginFailed(TOKEN_EXPIRED) from None
            reason = error.message if isinstance(error, KafkaError) else str(error)
            raise LoginFailed(f"the broker rejected the access token: {reason}" if is_token else reason) from None
        return QueryLogin(connection, user if has_password(connection) else subject_of(password), target.registry)

    def log_out(self, login: QueryLogin) -> None:
        """End the query processes of a login that has ended."""
        self._service.log_out(login)

    def tenant_of(self, login: QueryLogin) -> str:
        """Ask the broker for a user's tenant. Return "" if the user has none."""
        return self._service.checked(login).tenant if self.needs_password() else ""

    def confirm(self, login: QueryLogin) -> None:
        """Raise LoginFailed if a login is no longer valid, or Unreachable."""
        try:
            self._service.checked(login)
        except KafkaError as error:
            raise LoginFailed(error.message) from None

    def run(
        self, login: QueryLogin, job: Job, is_cancelled: Callable[[], bool], timeout_s: float | None = None
    ) -> Rows:
        """Run a job, and return its rows. `timeout_s` is the session's own time limit.

        Raise QueryError or PostgresError if the job fails, and LoginFailed if the login is no longer valid.
        """
        deadline_s = time.monotonic() + (timeout_s or math.inf)
        try:
            output = self._service.run(login, job, lambda: is_cancelled() or time.monotonic() > deadline_s)
        except QueryCancelled:
            if time.monotonic() > deadline_s:
                raise QueryCancelled("The query has reached the session's statement_timeout.") from None
            raise
        except KafkaError as error:
            raise LoginFailed(error.message) from None
        except Unreachable as error:
            raise ClusterError(str(error)) from None
        end = -4 - int.from_bytes(output[-4:])
        rows = msgspec.json.decode(output[end:-4], type=Rows)
        if rows.error and rows.error_state:
            raise PostgresError(rows.error_state, rows.error[1])
        if rows.error:
            raise _ERRORS.get(rows.error[0], QueryError)(rows.error[1])
        rows.messages = output[:end]
        return rows

    def close(self) -> None:
        self._service.close()
        self._masks.close()
