"""With psycopg's blocking driver, a plain handler does not wait for an `INSERT`, `UPDATE` or `DELETE` with parameters.

The statement is sent at once, and its response is read later: when the handler uses the result, before any other
statement, after `max_pipelined` statements or `max_pipelined_bytes`, and before the commit. If it has failed, the
transaction fails with that error and for that event, but the rest of its handler, and handlers for later events, may
have run by then. PostgreSQL logs an error for each of their statements too.

A statement still waits in these cases:

- Its transaction has only one event.
- Its error could be caught: the handler, or a function through which it is executed, contains `try` or `with`.
- It has a `RETURNING` clause of your own, or a list of parameter sets.
- The engine has event listeners, `echo` or a custom cursor class.
- SQLAlchemy is not 2.0 or 2.1, or psycopg is not 3.2 or 3.3.

Implementation:
The server gets the same messages as without a pipeline, with a Sync after each statement, so that timeouts and
connection poolers work as usual. psycopg's own pipeline mode omits those, and gives SQLAlchemy no row counts.
"""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable, Generator
from types import FrameType, TracebackType
from typing import Any, Self, cast

import psycopg
import sqlalchemy
from psycopg import generators, pq
from psycopg.adapt import Transformer
from sqlalchemy import Connection, CursorResult

_WRITE = re.compile(r"\s*(INSERT|UPDATE|DELETE)\b", re.IGNORECASE)
# The modules between a handler's `execute` and the driver. They catch no error of the database.
_EXECUTING = frozenset(("sqlalchemy.engine.base", "sqlalchemy.sql.elements", f"{__package__}.transaction_guard"))
# Waking a reader for each response slows the server down. So responses accumulate while it has this many statements
# left, for less time than it needs for them.
_BACKLOG, _BACKLOG_PAUSE_S = 20, 0.0004


class _EarlierStatementFailed(BaseException):
    """Unwinds a handler. It is no `Exception`, because the handler must not take it for an error of its own."""


class StatementPipeline:
    """A context manager for the handler calls of one transaction. It raises the first error of a pipelined statement.

    `blame` gets that error, and the value that `origin` had when the statement was executed.
    """

    def __init__(
        self, connection: Connection, size_max: int, bytes_max: int, blame: Callable[[Exception, Any], None]
    ) -> None:
        self._connection, self._size_max, self._blame = connection, size_max, blame
        self._bytes_max = bytes_max  # a pending statement keeps its parameters, for its result or its error
        self._driver = cast(Any, connection.connection.driver_connection)
        self._execute_now, self._wait_now = connection._exec_single_context, self._driver.wait
        self._pending: list[_PendingResult] = []
        self._pending_bytes = 0
        self._awaited: set[str] = set()  # statements whose results were used: the usual way is faster for them
        self._transformer: Any = None
        self.origin: Any = None
        self._failure: Exception | None = None
        self._interrupted_driver = False

    @staticmethod
    def supports(connection: Connection) -> bool:
        """Whether the libraries have the internals that are used here. An untested version may have changed them."""
        return (
            type(connection.connection.driver_connection) is psycopg.Connection
            and sqlalchemy.__version__.startswith(("2.0.", "2.1."))
            and psycopg.__version__.startswith(("3.2.", "3.3."))
            and psycopg.capabilities.has_pipeline()
            and hasattr(psycopg.Cursor, "_select_current_result")
            and hasattr(connection, "_exec_single_context")
        )

    def __enter__(self) -> Self:
        vars(self._connection)["_exec_single_context"] = self._execute
        self._driver.wait = self._wait  # all I/O of the driver passes here, also that of a handler's own cursors
        return self

    def __exit__(self, *_: object) -> None:
        del vars(self._connection)["_exec_single_context"], self._driver.wait
        if not self._connection.invalidated:
            self._receive()
        if self._interrupted_driver and not self._connection.closed:  # perhaps in a rollback: its state is unknown
            self._connection.invalidate()
        if (failure := self._failure) is not None:  # it came before whatever a handler has raised since
            raise failure from failure.__cause__

    def call(self, handler: Callable[[Any, Any], Any], given: Any) -> Any:
        """Call a plain handler."""
        if self._failure is not None:
            raise _EarlierStatementFailed
        return handler(self._connection, given)

    def drain(self) -> None:
        """Wait for the statements that were sent. If one has failed, leave the `with` block."""
        if self._pending:
            self._receive()
            if self._failure is not None:
                raise _EarlierStatementFailed

    def _wait(self, *arguments: Any, **options: Any) -> Any:
        try:
            self.drain()
        except _EarlierStatementFailed:
            self._interrupted_driver = True
            raise
        return self._wait_now(*arguments, **options)

    def _execute(self, dialect: Any, context: Any, statement: Any, parameters: Any) -> Any:
        if len(self._pending) >= self._size_max or self._pending_bytes >= self._bytes_max:
            self.drain()
        if self._is_plain_write(context) and (callers := _uncaught_traceback(sys._getframe(1))) and self._send(context):
            context.cursor = None  # it has many objects, which would keep the garbage collector busy
            self._pending.append(result := _PendingResult(self, context, self.origin, callers))
            return result
        self.drain()
        return self._execute_now(dialect, context, statement, parameters)

    def _is_plain_write(self, context: Any) -> bool:
        connection = self._connection
        return (
            _is_write_without_rows(context.statement, context._is_implicit_returning)
            and context.statement not in self._awaited
            and not (context.executemany or context._is_supplemental_returning)
            and type(context.cursor) is psycopg.Cursor
            and not (connection._has_events or connection.engine._has_events or connection.dialect._has_events)
            and not connection._echo
        )

    def _send(self, context: Any) -> bool:
        """Return False if the statement must be executed in the usual way."""
        driver, pgconn, cursor = self._driver, self._driver.pgconn, context.cursor
        if not self._pending and (pgconn.pipeline_status or pgconn.transaction_status != pq.TransactionStatus.INTRANS):
            return False
        try:
            if not self._pending or cursor.adapters._dumpers != self._transformer.adapters._dumpers:
                self._transformer = Transformer(cursor)  # shared, because it caches the adapters of the parameters
            cursor._tx = self._transformer
            query = cursor._convert_query(context.statement, context.parameters[0])
            name = driver._prepared._names.get((query.query, query.types))
        except Exception:  # noqa: BLE001 - an adapter may raise anything, which the usual way reports
            return False
        # A text without parameters may hold several statements. The driver prepares one after a few executions.
        if not query.params or (name is None and driver.prepare_threshold is not None):
            return False
        try:
            if not self._pending:
                pgconn.enter_pipeline_mode()
            if name is None:
                pgconn.send_query_params(query.query, query.params, query.types, query.formats)
            else:
                pgconn.send_query_prepared(name, query.params, query.formats)
            pgconn.pipeline_sync()
            if pgconn.flush():
                self._wait_now(generators.send(pgconn))
        except psycopg.Error as error:
            self.drain()
            if not driver.closed:
                pgconn.exit_pipeline_mode()
            raise self._translated(error, context) from error
        self._pending_bytes += sum(map(len, filter(None, query.params)))
        return True

    def _receive(self) -> None:
        if not self._pending:
            return
        pending, self._pending, self._pending_bytes = self._pending, [], 0
        errors: list[tuple[_PendingResult, psycopg.Error]] = []
        try:
            self._wait_now(self._read_responses(pending, errors))
            self._driver.pgconn.exit_pipeline_mode()
        except psycopg.Error as error:
            self._driver.close()  # responses are missing, so it cannot be used again
            errors.append((pending[0], error))
        if errors and self._failure is None:
            result, cause = errors[0]
            self._failure = self._translated(cause, result._context).with_traceback(result._callers)
            self._blame(self._failure, result._origin)

    def _read_responses(
        self, pending: list[_PendingResult], errors: list[tuple[_PendingResult, psycopg.Error]]
    ) -> Generator[Any, Any, None]:
        pgconn, failed = self._driver.pgconn, pq.ExecStatus.FATAL_ERROR
        for index, result in enumerate(pending):
            if len(pending) - index > _BACKLOG and pgconn.is_busy():
                pgconn.consume_input()
                if pgconn.is_busy():
                    time.sleep(_BACKLOG_PAUSE_S)
            result._responses = yield from generators.fetch_many(pgconn)
            for response in result._responses:
                if response.status == failed and not errors:
                    errors.append((result, psycopg.errors.error_from_result(response, self._driver.info.encoding)))
            yield from generators.fetch(pgconn)  # the response to Sync

    def _translated(self, error: psycopg.Error, context: Any) -> Exception:
        """Return SQLAlchemy's exception for the driver's. This also invalidates a broken connection."""
        try:
            try:
                raise error  # SQLAlchemy reads `sys.exc_info()`
            except psycopg.Error:
                parameters = context.parameters[0]
                self._connection._handle_dbapi_exception(error, context.statement, parameters, context.cursor, context)
        except Exception as translated:  # noqa: BLE001 - the caller raises it
            return translated


class _PendingResult:
    """A proxy for a `CursorResult` without rows. Its first use waits for the statement."""

    __class__ = CursorResult  # type: ignore[assignment]

    def __init__(self, pipeline: StatementPipeline, context: Any, origin: Any, callers: TracebackType) -> None:
        self._pipeline, self._context, self._origin, self._callers = pipeline, context, origin, callers
        self._responses: list[Any] = []
        self._result: Any = None

    def _resolved(self) -> Any:
        if self._result is None:
            self._pipeline.drain()
            self._pipeline._awaited.add(self._context.statement)
            cursor: Any = psycopg.Cursor(self._pipeline._driver)
            self._context.cursor, cursor._tx, cursor._results = cursor, Transformer(cursor), self._responses
            cursor._select_current_result(0)
            self._result = self._context._setup_result_proxy()
        return self._result

    def __getattr__(self, name: str) -> Any:
        return getattr(self._resolved(), name)

    def __iter__(self) -> Any:
        return iter(self._resolved())

    def __next__(self) -> Any:
        return next(self._resolved())

    def __enter__(self) -> Any:
        return self._resolved().__enter__()

    def __exit__(self, *exception: object) -> None:
        self._resolved().__exit__(*exception)


def _is_write_without_rows(statement: object, returns_defaults: bool) -> bool:
    """`returns_defaults`: SQLAlchemy has added the RETURNING clause, usually for `inserted_primary_key`."""
    if not isinstance(statement, str) or not _WRITE.match(statement):
        return False
    return returns_defaults or "RETURNING" not in statement.upper()


def _uncaught_traceback(frame: FrameType | None) -> TracebackType | None:
    """Return the traceback that an error in `frame` would have in its handler, or None if it might be caught there."""
    while frame is not None and frame.f_globals.get("__name__") in _EXECUTING:
        frame = frame.f_back
    traceback = None
    while frame is not None and not frame.f_code.co_exceptiontable:
        if frame.f_code is StatementPipeline.call.__code__:
            return traceback
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
        frame = frame.f_back
    return None
