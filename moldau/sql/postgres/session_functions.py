"""Gives queries `pg_stat_activity`, `set_config` and the functions that identify, cancel and end sessions.

Sessions live in the server, and queries run in another process. So a job brings a snapshot of its user's sessions, and
the functions only record what the query asks for. The server checks and applies those requests after the query.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
from duckdb.func import FunctionNullHandling

from moldau.sql.database import Database
from moldau.sql.errors import QueryError
from moldau.sql.postgres.backend import Job, SessionRequests, SessionSnapshot
from moldau.sql.postgres.protocol.errors import PostgresError
from moldau.sql.postgres.protocol.settings import checked_value

_MACROS = """
CREATE MACRO pg_backend_pid() AS getvariable('backend_pid')::INTEGER;
CREATE MACRO pg_cancel_backend(pid) AS moldau_signal(pid::INTEGER, false);
CREATE MACRO pg_terminate_backend(pid) AS moldau_signal(pid::INTEGER, true);
CREATE MACRO set_config(name, value, is_local) AS moldau_set(name::TEXT, value::TEXT, is_local::BOOLEAN);
"""
_ACTIVITY = """
CREATE OR REPLACE TABLE pg_stat_activity AS
SELECT 'moldau' AS datname, unnest(activity), 'client backend' AS backend_type
FROM unnest(?::JSON::STRUCT(pid INTEGER, usename TEXT, application_name TEXT, backend_start TIMESTAMPTZ,
    query_start TIMESTAMPTZ, state TEXT, query TEXT)[]) AS sessions(activity)
"""


class SessionFunctions:
    """The session functions of one database. They are defined on first use, because most dashboards call none."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._is_defined = False
        self._snapshot = SessionSnapshot(0, [], {})
        self._requests = SessionRequests()
        self._settings: dict[str, str] = {}
        self._error: PostgresError | None = None

    @contextmanager
    def available_to(self, job: Job) -> Iterator[SessionRequests | None]:
        """Let the block's queries see the job's sessions. Yield the requests that the queries will fill in."""
        if job.sessions is None:
            yield None
            return
        self._define()
        self._snapshot = job.sessions
        self._requests = SessionRequests()
        self._settings = dict(job.settings)
        self._error = None
        engine = self._database.duckdb
        engine.execute("SET VARIABLE backend_pid = ?", [job.sessions.own_pid])
        # A topic with this name stays readable.
        has_table = "pg_stat_activity" in job.text.lower() and "pg_stat_activity" not in self._database.table_names()
        if has_table:
            engine.execute(_ACTIVITY, [msgspec.json.encode(job.sessions.activities).decode()])
        try:
            yield self._requests
        except QueryError as error:
            raise self._error or error from None  # DuckDB keeps only the text of a function's exception
        finally:
            if has_table:
                engine.execute("DROP TABLE pg_stat_activity")

    def _define(self) -> None:
        if self._is_defined:
            return
        engine = self._database.duckdb
        text, boolean, integer = map(engine.sqltype, ("TEXT", "BOOLEAN", "INTEGER"))
        engine.create_function("moldau_signal", self._signal, [integer, boolean], boolean, side_effects=True)
        nulls = FunctionNullHandling.SPECIAL
        engine.create_function(
            "moldau_set", self._set, [text, text, boolean], text, null_handling=nulls, side_effects=True
        )
        engine.execute(_MACROS)
        self._is_defined = True

    def _signal(self, pid: int, terminates: bool) -> bool:
        """Ask to cancel a session's statement, or to end the session. Return whether the user has this session."""
        if all(activity.pid != pid for activity in self._snapshot.activities):
            return False
        pids = self._requests.terminated_pids if terminates else self._requests.cancelled_pids
        pids.add(pid)
        return True

    def _set(self, name: str | None, value: str | None, is_local: bool | None) -> str:
        """Ask to change a setting, or to reset it if `value` is None. Return its new value."""
        name = (name or "").lower()
        if value is None:
            value = self._snapshot.initial_settings.get(name, "")
        try:
            self._settings[name] = checked_value(name, value, self._settings)
        except PostgresError as error:
            self._error = error
            raise
        self._requests.local_settings[name] = value
        if not is_local:
            self._requests.settings[name] = value
        return self._settings[name]
