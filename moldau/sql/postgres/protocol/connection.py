"""Responds to the messages of a client that has logged in, in the simple and the extended query protocol."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from moldau.client.errors import LoginFailed
from moldau.core.base.errors import MoldauError
from moldau.sql.errors import ClusterError, LimitExceeded, QueryCancelled
from moldau.sql.postgres.backend import Rows
from moldau.sql.postgres.protocol.channel import CHUNK_BYTES, Channel
from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.job_runner import JobRunner
from moldau.sql.postgres.protocol.limits import PortLimits
from moldau.sql.postgres.protocol.messages import Fields, binary_flags, error_response, message, notice, row_description
from moldau.sql.postgres.protocol.portals import Portal, Statement
from moldau.sql.postgres.protocol.session import Session
from moldau.sql.postgres.protocol.settings import REPORTED
from moldau.sql.postgres.protocol.statements import split_statements
from moldau.sql.postgres.protocol.transaction import Status

_QUERY = b"Q"
_FUNCTION_CALL = b"F"
_BIND = b"B"
_DESCRIBE = b"D"
_EXECUTE = b"E"
_FLUSH = b"H"
_SYNC = b"S"
_TERMINATE = b"X"
_COPY_INPUT = (b"d", b"c", b"f")  # a client may send these before it learns that its COPY FROM has failed
_OF_STATEMENT = b"S"  # Describe and Close start with this letter, or with P for a portal
_PARSE_COMPLETE = message(b"1")
_BIND_COMPLETE = message(b"2")


class _PendingParse(NamedTuple):
    """A statement that has not been checked yet, and the responses that wait for the check."""

    name: str
    statement: Statement
    responses: list[bytes]


class Connection:
    """Serves one client that has logged in.

    Parse must reject invalid SQL, but a check takes a job in a query process. Most clients describe or run a statement
    right after Parse, which shows whether it is valid. So the check and ParseComplete wait until the next response.
    """

    def __init__(self, channel: Channel, runner: JobRunner, limits: PortLimits) -> None:
        self._channel = channel
        self._runner = runner
        self._limits = limits
        self._session = Session(runner.run, self._warn, runner.transaction, limits)
        self._reported: dict[str, str] = {}
        self._pending: _PendingParse | None = None

    def serve(self) -> None:
        """Confirm the login, and respond to messages until the client leaves. Raise MoldauError for a fatal error."""
        self._send(b"R", 0)  # AuthenticationOk
        self._send(b"K", self._runner.key)  # BackendKeyData
        self._report_ready()
        try:
            self._serve_messages()
        finally:
            del self._session  # it refers to this connection, so its results would wait for the garbage collector

    def _serve_messages(self) -> None:
        has_failed = False  # after an error, the extended protocol skips all messages until Sync
        is_idle = True
        while (kind := self._channel.receive_kind()) != _TERMINATE:
            fields = self._channel.receive_or_skip(self._limits.message_bytes_max)
            if kind in _COPY_INPUT:
                continue
            if is_idle:
                self._runner.cancelled.clear()
            is_last = kind == _SYNC or (kind in (_QUERY, _FUNCTION_CALL) and not has_failed)
            if not has_failed:
                has_failed = not self._handle(kind, fields)
            if is_last:
                has_failed = False
                self._report_ready()
            is_idle = is_last or kind == _FLUSH

    def _handle(self, kind: bytes, fields: Fields | None) -> bool:
        """Respond to one message, and return whether it has succeeded. `fields` is None if it was too large."""
        handlers: dict[bytes, Callable[[Fields], None]] = {
            _QUERY: lambda fields: self._query(fields.text()),
            b"P": lambda fields: self._parse(fields.text(), fields.text(), fields.integers(4)),
            _BIND: self._bind,
            _DESCRIBE: lambda fields: self._describe(fields.take(1), fields.text()),
            _EXECUTE: lambda fields: self._execute(fields.text(), fields.integer()),
            b"C": lambda fields: self._close(fields.take(1), fields.text()),
            _FLUSH: lambda _: self._channel.flush(),
            _SYNC: lambda _: None,
            _FUNCTION_CALL: _reject_function_call,
        }
        if kind not in handlers:
            raise PostgresError(SqlState.PROTOCOL_VIOLATION, f"the message type {kind!r} is not supported")
        try:
            if kind not in (_BIND, _DESCRIBE, _EXECUTE):
                self._finish_parse()
            if fields is None:
                limit = f"{self._limits.message_bytes_max:,} bytes"
                raise LimitExceeded(
                    f"The query or its parameters exceed {limit}. Send less, or raise --max-message-bytes."
                )
            handlers[kind](fields)
        except MoldauError as error:
            self._fail(error)
            return False
        return True

    def _fail(self, error: MoldauError) -> None:
        """Send an error, or raise it if it is fatal. The error of a pending Parse replaces it, as that came first."""
        try:
            self._finish_parse(
                checks=not isinstance(error, LoginFailed | QueryCancelled | LimitExceeded | ClusterError)
            )
        except MoldauError as parse_error:
            error = parse_error
        if isinstance(error, LoginFailed) or self._channel.end_reason:
            raise error
        self._session.transaction.fail()
        self._channel.send(error_response(error))
        self._channel.flush()

    def _query(self, text: str) -> None:
        statements = split_statements(text) or [""]
        self._session.has_implicit_block = len(statements) > 1
        for statement in map(Statement, statements):
            self._session.portals.add("", Portal(statement, formats=self._session.simple_formats(statement)))
            if self._session.open("").columns:
                self._describe(b"P", "")
            self._execute("", 0)

    def _parse(self, name: str, text: str, parameter_oids: list[int]) -> None:
        first, *others = split_statements(text) or [""]
        if others:
            raise PostgresError(SqlState.SYNTAX_ERROR, "a prepared statement cannot have several commands")
        statement = Statement(first, parameter_oids)
        self._session.statements.add(name, statement)
        self._pending = _PendingParse(name, statement, [_PARSE_COMPLETE])

    def _finish_parse(self, *, checks: bool = True) -> None:
        """Send the responses of a pending Parse. If its statement is invalid, remove it and raise MoldauError."""
        if (pending := self._pending) is None:
            return
        self._pending = None
        try:
            if checks:
                self._session.check(pending.statement)
        except MoldauError:
            self._session.statements.pop(pending.name, None)
            raise
        self._channel.send(b"".join(pending.responses))

    def _bind(self, fields: Fields) -> None:
        name = fields.text()
        statement = self._session.statements[fields.text()]
        flags = binary_flags(fields.integers(2), fields.count())
        statement.check_parameter_count(len(flags))
        parameters = [(fields.value(), is_binary) for is_binary in flags]
        self._session.portals.add(name, Portal(statement, parameters, fields.integers(2)))
        pending = self._pending
        if pending and pending.statement is statement and _BIND_COMPLETE not in pending.responses:
            pending.responses.append(_BIND_COMPLETE)
        else:
            self._write(_BIND_COMPLETE)

    def _describe(self, target: bytes, name: str) -> None:
        """Send the result columns of a prepared statement or a portal.

        For a portal, the query runs now, because the column types depend on the records that it reads.
        """
        if target == _OF_STATEMENT:
            portal = Portal(self._session.statements[name])
            self._session.statements.check_room(name)
            rows = self._session.describe(portal.statement)
            portal.statement.parameter_oids = rows.parameter_oids
            self._send(b"t", len(rows.parameter_oids).to_bytes(2), *rows.parameter_oids)  # ParameterDescription
        else:
            portal = self._session.portals[name]
            rows = self._session.open(name)
        self._write(row_description(rows.columns, rows.types, portal.formats))
        portal.statement.described = list(zip(rows.columns, rows.types, strict=True))

    def _execute(self, name: str, rows_max: int) -> None:
        """Send the next rows of a portal. If `rows_max` is 0, send all of them."""
        portal = self._session.portals[name]
        if portal.statement.verb == "copy":
            self._send_copy(*self._session.copy(portal))
            return
        remaining = self._session.execute(name)
        rows = remaining.take(rows_max if rows_max > 0 else remaining.count)
        self._send_rows(rows.messages)
        if remaining.count:
            self._send(b"s")  # PortalSuspended
        elif portal.tag:
            self._send(b"C", portal.tag.format(rows.count))  # CommandComplete
        else:
            self._send(b"I")  # EmptyQueryResponse

    def _send_copy(self, rows: Rows, is_binary: bool) -> None:
        count = len(rows.columns)
        self._send(b"H", is_binary.to_bytes(1), count.to_bytes(2), is_binary.to_bytes(2) * count)  # CopyOutResponse
        self._send_rows(rows.messages)
        self._send(b"c")  # CopyDone
        self._send(b"C", f"COPY {rows.count}")

    def _send_rows(self, messages: memoryview) -> None:
        """Send encoded rows. After a cancel request, complete the current row and raise QueryCancelled."""
        for start in range(0, len(messages), CHUNK_BYTES):
            if self._runner.cancelled.is_set() or self._channel.end_reason:
                end = 0
                while end < start:
                    end += 1 + int.from_bytes(messages[end + 1 : end + 5])
                self._write(messages[start:end])
                raise QueryCancelled("The query was cancelled.")
            self._write(messages[start : start + CHUNK_BYTES])

    def _close(self, target: bytes, name: str) -> None:
        (self._session.statements if target == _OF_STATEMENT else self._session.portals).pop(name, None)
        self._send(b"3")  # CloseComplete

    def _report_ready(self) -> None:
        """End an implicit transaction. Then send the settings that have changed, and ReadyForQuery."""
        transaction = self._session.transaction
        self._session.has_implicit_block = False
        if transaction.status is Status.IDLE:
            self._session.end_transaction(commit=True)
        for name in REPORTED:
            if (value := transaction.settings[name.lower()]) != self._reported.get(name.lower()):
                self._send(b"S", name, value)  # ParameterStatus
        self._reported = transaction.settings
        self._runner.is_active = False
        self._send(b"Z", transaction.status.value)
        self._channel.flush()

    def _warn(self, warning: str) -> None:
        self._write(notice(warning))

    def _send(self, kind: bytes, *fields: bytes | str | int) -> None:
        self._write(message(kind, *fields))

    def _write(self, content: bytes | memoryview) -> None:
        self._finish_parse()
        self._channel.send(content)


def _reject_function_call(_fields: Fields) -> None:
    raise PostgresError(SqlState.NOT_SUPPORTED, "FunctionCall is not supported; call the function with SELECT")
