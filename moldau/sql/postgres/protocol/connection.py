"""Responds to the messages of a client that has logged in, in the simple and the extended query protocol."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from threading import Event

from moldau.client.errors import LoginFailed
from moldau.core.base.errors import MoldauError
from moldau.sql.postgres.backend import Backend, Job, Rows
from moldau.sql.postgres.protocol.channel import Channel
from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.limits import PortLimits
from moldau.sql.postgres.protocol.login import Client
from moldau.sql.postgres.protocol.messages import Fields, binary_flags, error_response, message, notice, row_description
from moldau.sql.postgres.protocol.portals import Portal, Statement
from moldau.sql.postgres.protocol.session import Session
from moldau.sql.postgres.protocol.settings import REPORTED
from moldau.sql.postgres.protocol.statements import split_statements
from moldau.sql.postgres.protocol.transaction import Status

_QUERY, _SYNC, _TERMINATE = b"Q", b"S", b"X"
_OF_STATEMENT = b"S"  # Describe and Close start with this letter, or with P for a portal


class Connection:
    """Serves one client that has logged in.

    Attributes:
        client: The client's login.
        key: The random process id and secret that a CancelRequest must have.
        cancelled: Another thread sets this event to cancel the running statement.
    """

    def __init__(self, channel: Channel, client: Client, backend: Backend, limits: PortLimits) -> None:
        def run_job(job: Job, timeout_s: float) -> Rows:
            return backend.run(client.login, job, lambda: cancelled.is_set() or channel.is_disconnected(), timeout_s)

        self.client = client
        self.key = secrets.randbits(63).to_bytes(8)
        self.cancelled = cancelled = Event()
        self._channel = channel
        self._limits = limits
        self._session = Session(run_job, lambda warning: channel.send(notice(warning)), client.settings, limits)
        self._reported: dict[str, str] = {}

    def serve(self) -> None:
        """Confirm the login, and respond to messages until the client leaves. Raise MoldauError for a fatal error."""
        self._send(b"R", 0)  # AuthenticationOk
        self._send(b"K", self.key)  # BackendKeyData
        self._report_ready()
        has_failed = False  # after an error, the extended protocol skips all messages until Sync
        while (kind := self._channel.receive(1)) != _TERMINATE:
            fields = self._channel.receive_fields(self._limits.message_bytes_max)
            self.cancelled.clear()
            is_last = kind == _SYNC or (kind == _QUERY and not has_failed)
            if kind != _SYNC and not has_failed:
                has_failed = not self._handle(kind, fields)
            if is_last:
                has_failed = False
                self._report_ready()

    def _handle(self, kind: bytes, fields: Fields) -> bool:
        """Respond to one message, and return whether it has succeeded."""
        handlers: dict[bytes, Callable[[], None]] = {
            _QUERY: lambda: self._query(fields.text()),
            b"P": lambda: self._parse(fields.text(), fields.text(), fields.integers(4)),
            b"B": lambda: self._bind(fields),
            b"D": lambda: self._describe(fields.take(1), fields.text()),
            b"E": lambda: self._execute(fields.text(), fields.integer()),
            b"C": lambda: self._close(fields.take(1), fields.text()),
            b"H": self._channel.flush,
        }
        if kind not in handlers:
            raise PostgresError(SqlState.PROTOCOL_VIOLATION, f"the message type {kind!r} is not supported")
        try:
            handlers[kind]()
        except LoginFailed:
            raise
        except MoldauError as error:
            self._session.transaction.fail()
            self._channel.send(error_response(error))
            self._channel.flush()
            return False
        return True

    def _query(self, text: str) -> None:
        for statement in split_statements(text) or [""]:
            self._session.portals.add("", Portal(Statement(statement)))
            if self._session.open("").columns:
                self._describe(b"P", "")
            self._execute("", 0)

    def _parse(self, name: str, text: str, parameter_oids: list[int]) -> None:
        statement, *others = split_statements(text) or [""]
        if others:
            raise PostgresError(SqlState.SYNTAX_ERROR, "a prepared statement cannot have several commands")
        self._session.statements.add(name, Statement(statement, parameter_oids))
        self._send(b"1")  # ParseComplete

    def _bind(self, fields: Fields) -> None:
        name, statement, formats = fields.text(), self._session.statements[fields.text()], fields.integers(2)
        parameters = [(fields.value(), is_binary) for is_binary in binary_flags(formats, fields.count())]
        self._session.portals.add(name, Portal(statement, parameters, fields.integers(2)))
        self._send(b"2")  # BindComplete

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
            portal, rows = self._session.portals[name], self._session.open(name)
        self._channel.send(row_description(rows.columns, rows.types, portal.formats))
        portal.statement.described = list(zip(rows.columns, rows.types, strict=True))

    def _execute(self, name: str, rows_max: int) -> None:
        """Send the next rows of a portal. If `rows_max` is 0, send all of them."""
        portal, remaining = self._session.portals[name], self._session.execute(name)
        rows = remaining.take(rows_max if rows_max > 0 else remaining.count)
        self._channel.send(rows.messages)
        if remaining.count:
            self._send(b"s")  # PortalSuspended
        elif portal.tag:
            self._send(b"C", portal.tag.format(rows.count))  # CommandComplete
        else:
            self._send(b"I")  # EmptyQueryResponse

    def _close(self, target: bytes, name: str) -> None:
        (self._session.statements if target == _OF_STATEMENT else self._session.portals).pop(name, None)
        self._send(b"3")  # CloseComplete

    def _report_ready(self) -> None:
        """End an implicit transaction. Then send the settings that have changed, and ReadyForQuery."""
        transaction = self._session.transaction
        if transaction.status is Status.IDLE:
            self._session.end_transaction(commit=True)
        for name in REPORTED:
            if (value := transaction.settings[name.lower()]) != self._reported.get(name.lower()):
                self._send(b"S", name, value)  # ParameterStatus
        self._reported = transaction.settings
        self._send(b"Z", transaction.status.value)
        self._channel.flush()

    def _send(self, kind: bytes, *fields: bytes | str | int) -> None:
        self._channel.send(message(kind, *fields))
