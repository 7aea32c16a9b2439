"""Runs the statements of a PostgreSQL session. It handles SET, BEGIN, FETCH and the like, and passes queries on."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from moldau.sql.errors import QueryCancelled, QueryError
from moldau.sql.postgres.backend import Job, Rows
from moldau.sql.postgres.protocol.copy_statement import parse_copy
from moldau.sql.postgres.protocol.errors import PostgresError, SqlState, sql_state
from moldau.sql.postgres.protocol.limits import PortLimits
from moldau.sql.postgres.protocol.messages import binary_flags
from moldau.sql.postgres.protocol.portals import Named, Portal, Statement
from moldau.sql.postgres.protocol.statements import cursor_query, leading_words
from moldau.sql.postgres.protocol.transaction import Status, Transaction

_WRITES = re.compile("alter|comment|create|delete|drop|grant|insert|merge|refresh|revoke|truncate|update|vacuum")
_ENDINGS = ("abort", "commit", "end", "rollback")
# A statement that starts with one of these words has no rows, and never reaches a query process.
_COMMANDS = {
    *_ENDINGS,
    "begin",
    "start",
    "savepoint",
    "release",
    "set",
    "reset",
    "discard",
    "deallocate",
    "unlisten",
    "declare",
    "move",
    "close",
    "copy",
    "do",
    "execute",
    "listen",
    "notify",
    "prepare",
    "",
}
_INVALID_NAMES = (SqlState.UNKNOWN_TABLE, SqlState.UNKNOWN_COLUMN, SqlState.UNKNOWN_FUNCTION)
_VALID_TEXTS_MAX = 1000
_SETTING_ALIASES = {
    "time zone": "timezone",
    "names": "client_encoding",
    "session authorization": "session_authorization",
    "authorization": "session_authorization",
    "schema": "search_path",
    "transaction isolation level": "transaction_isolation",
}


class Session:
    """The state of one client after its login.

    `warn` sends a warning to the client.

    Attributes:
        has_implicit_block: Whether the current Query message has several statements, which share a transaction.
    """

    def __init__(
        self, run_job: Callable[[Job], Rows], warn: Callable[[str], None], transaction: Transaction, limits: PortLimits
    ) -> None:
        self._run_job = run_job
        self._warn = warn
        self._valid_texts: set[int] = set()  # the hashes of queries that have succeeded
        self.has_implicit_block = False
        self.transaction = transaction
        self.portals = Named[Portal]("cursor", limits, SqlState.UNKNOWN_CURSOR, SqlState.DUPLICATE_CURSOR)
        self.statements = Named[Statement](
            "statement", limits, SqlState.UNKNOWN_STATEMENT, SqlState.DUPLICATE_STATEMENT
        )

    def check(self, statement: Statement) -> None:
        """Raise MoldauError if Parse must reject a statement. A query that has succeeded is not checked again.

        In DuckDB's dialect, only the syntax counts, so a client can prepare a query before its topic has records.
        """
        self._check_transaction(statement)
        if not _is_query(statement) or hash(statement.text) in self._valid_texts:
            return
        try:
            self.describe(statement)
        except QueryCancelled:
            raise
        except (QueryError, PostgresError) as error:
            state = sql_state(error)
            is_strict = self.transaction.settings["moldau.dialect"] == "postgres"
            if state == SqlState.SYNTAX_ERROR or (is_strict and state in _INVALID_NAMES):
                raise

    def describe(self, statement: Statement) -> Rows:
        """Return a statement's columns and parameter types, without running it."""
        self._check_allowed(statement)
        if statement.verb in _COMMANDS:
            return Rows(parameter_oids=list(statement.parameter_oids))
        if statement.verb == "fetch":
            return self._open_cursor(leading_words(statement.text)[-1])
        return self._query(statement, Job(statement.text, statement.parameter_oids, parameters=None))

    def simple_formats(self, statement: Statement) -> list[int]:
        """Return the format codes for a statement of a Query message. Only FETCH from a binary cursor is binary."""
        cursor = self.portals.get(leading_words(statement.text)[-1]) if statement.verb == "fetch" else None
        return [1] if cursor and cursor.is_binary_cursor else []

    def open(self, name: str, formats: Sequence[int] | None = None) -> Rows:
        """Run a portal's query, unless it has already run. Return the rows that have not been sent yet.

        If `formats` is given, the rows are encoded in these formats. A command such as SET has no rows, and is not run
        by this method.
        """
        portal = self.portals[name]
        statement = portal.statement
        self._check_allowed(statement)
        if statement.verb not in _COMMANDS and _must_run(portal, formats):
            self.portals.check_room(name)
            formats = portal.formats if formats is None else formats
            if statement.verb == "fetch":
                portal.rows = self._fetch(leading_words(statement.text), formats)
                portal.tag = "FETCH {}"
            else:
                job = Job(statement.text, statement.parameter_oids, portal.parameters, formats)
                portal.rows = self._query(statement, job)
                if self._shown_setting(statement):
                    portal.tag = "SHOW"
            portal.row_formats = formats
            portal.row_count = portal.rows.count
        return portal.rows or Rows()

    def execute(self, name: str) -> Rows:
        """Run a portal's query or command, unless it has already run. Return the rows that have not been sent yet."""
        portal = self.portals[name]
        rows = self.open(name, portal.formats)
        if portal.rows is None:
            portal.tag = self._run_command(leading_words(portal.statement.text), portal)
            portal.rows = rows
        portal.statement.check_columns(rows)
        return rows

    def copy(self, portal: Portal) -> tuple[Rows, bool]:
        """Run a COPY statement. Return its rows as CopyData messages, and whether they are binary."""
        text, options = parse_copy(portal.statement.text)
        query = Statement(text)
        self._check_query(query)
        job = Job(text, portal.statement.parameter_oids, portal.parameters, copy=options)
        return self._query(query, job), options.format == "binary"

    def end_transaction(self, *, commit: bool) -> None:
        self.transaction.end(commit=commit)
        for name in [name for name, portal in self.portals.items() if not portal.is_held]:
            del self.portals[name]

    def _check_transaction(self, statement: Statement) -> None:
        if self.transaction.status is Status.FAILED and statement.verb not in ("", *_ENDINGS):
            raise PostgresError(SqlState.FAILED_TRANSACTION, "current transaction is aborted; run ROLLBACK")

    def _check_allowed(self, statement: Statement) -> None:
        """Raise PostgresError for a write, and in a failed transaction."""
        self._check_transaction(statement)
        if _WRITES.fullmatch(statement.verb):
            raise PostgresError(
                SqlState.READ_ONLY, f"cannot execute {statement.verb.upper()}: this database is read-only"
            )

    def _check_query(self, statement: Statement) -> None:
        """Raise PostgresError unless a statement can be the source of COPY or of a cursor."""
        self._check_allowed(statement)
        if not _is_query(statement):
            raise PostgresError(SqlState.SYNTAX_ERROR, "COPY and cursors need a query, such as SELECT")

    def _shown_setting(self, statement: Statement) -> str:
        """Return the setting that a statement shows, or "all". Return "" for other statements, such as SHOW TABLES."""
        name = _setting_name(leading_words(statement.text)[1:]) if statement.verb == "show" else ""
        return name if name == "all" or name in self.transaction.settings else ""

    def _query(self, statement: Statement, job: Job) -> Rows:
        """Run a statement's job, and send its warnings. SHOW of a setting becomes a SELECT."""
        settings = self.transaction.settings
        name = self._shown_setting(statement)
        if name == "all":
            job = job._replace(text="SELECT name, setting FROM pg_catalog.pg_settings ORDER BY name")
        elif name:
            job = job._replace(text=f"""SELECT current_setting('{name}') AS "{name}" """)
        rows = self._run_job(job)
        if len(self._valid_texts) >= _VALID_TEXTS_MAX:
            self._valid_texts.clear()
        self._valid_texts.add(hash(statement.text))
        for warning in rows.warnings if settings["client_min_messages"].lower() != "error" else ():
            self._warn(warning)
        return rows

    def _run_command(self, words: list[str], portal: Portal) -> str:
        """Run a statement that has no rows, and return the text for CommandComplete."""
        if not words:
            return ""
        tag = self._control_transaction(words) or self._change_session(words) or self._control_cursor(words, portal)
        if tag:
            return tag
        if words[0] in ("prepare", "execute"):
            reason = f"{words[0].upper()} is not supported; use your driver's prepared statements"
            raise PostgresError(SqlState.NOT_SUPPORTED, reason)
        raise PostgresError(SqlState.NOT_SUPPORTED, f"this {words[0].upper()} statement is not supported")

    def _control_transaction(self, words: list[str]) -> str:
        """Run a statement such as BEGIN or SAVEPOINT, and return its tag. Return "" for any other statement."""
        match words:
            case ["begin" | "start", *modes]:
                self._warn_of_isolation(modes)
                self.transaction.status = Status.OPEN
                return "BEGIN"
            case (
                ["set", "transaction", *modes]
                | ["set", "session" | "local", "transaction", *modes]
                | ["set", _, "characteristics", *modes]
            ):
                self._warn_of_isolation(modes)
            case [ending] | [ending, "work" | "transaction"] if ending in _ENDINGS:
                commit = ending in ("commit", "end") and self.transaction.status is not Status.FAILED
                self.end_transaction(commit=commit)
                return "COMMIT" if commit else "ROLLBACK"
            case ["set", "constraints", *_]:
                return "SET CONSTRAINTS"
            case ["savepoint", name]:
                self.transaction.add_savepoint(name)
            case ["release", name] | ["release", "savepoint", name]:
                self.transaction.release(name)
            case ["rollback", *options, name] if "to" in options:
                self.transaction.roll_back_to(name)
            case _:
                return ""
        return words[0].upper()

    def _warn_of_isolation(self, modes: list[str]) -> None:
        if "repeatable" in modes or "serializable" in modes:
            self._warn("the isolation level stays READ COMMITTED: each query reads the latest records")

    def _change_session(self, words: list[str]) -> str:
        """Run a statement that changes settings or removes statements, and return its tag. Return "" for any other."""
        match words:
            case ["set", "local" | "session", *assignment] | ["set", *assignment]:
                self.transaction.set(*_name_and_value(assignment), is_local=words[1:2] == ["local"])
            case ["reset", "all"]:
                self.transaction.reset_all()
            case ["reset", *setting]:
                self.transaction.set(_setting_name(setting), None)
            case ["discard", "all"]:
                self.transaction.reset_all()
                self.portals.clear()
                self.statements.clear()
                return "DISCARD ALL"
            case ["deallocate", "all"]:
                self.statements.clear()
                return "DEALLOCATE ALL"
            case ["deallocate", name] | ["deallocate", "prepare", name]:
                self.statements.remove(name)
            case ["unlisten" | "discard", _]:
                pass  # connection pools send these, although there is nothing to remove
            case _:
                return ""
        return words[0].upper()

    def _control_cursor(self, words: list[str], portal: Portal) -> str:
        """Run DECLARE, MOVE or CLOSE, and return its tag. Return "" for any other statement."""
        match words:
            case ["declare", name, *options] if "for" in options:
                self._declare(name, options[: options.index("for")], portal)
                return "DECLARE CURSOR"
            case ["move", *_]:
                return f"MOVE {self._fetch(words).count}"
            case ["close", "all"]:
                self.portals.clear()
                return "CLOSE"
            case ["close", name]:
                self.portals.remove(name)
                return "CLOSE CURSOR"
        return ""

    def _declare(self, name: str, options: list[str], declaration: Portal) -> None:
        """Open a cursor, and run its query."""
        if "with" not in options and self.transaction.status is Status.IDLE and not self.has_implicit_block:
            raise PostgresError(SqlState.NO_TRANSACTION, "DECLARE needs a transaction; run BEGIN, or add WITH HOLD")
        query = Statement(cursor_query(declaration.statement.text), declaration.statement.parameter_oids)
        self._check_query(query)
        is_binary = "binary" in options
        self.portals.add(name, Portal(query, declaration.parameters, [is_binary], is_binary_cursor=is_binary))
        self.open(name)
        self.portals[name].is_held = "with" in options

    def _open_cursor(self, name: str, formats: Sequence[int] | None = None) -> Rows:
        """Return the remaining rows of a cursor, or of a portal that Bind has created."""
        self._check_query(self.portals[name].statement)
        return self.open(name, formats)

    def _fetch(self, words: list[str], formats: Sequence[int] | None = None) -> Rows:
        """Remove the rows that FETCH or MOVE asks for from their cursor, and return them."""
        amount = " ".join(word for word in words[1:-1] if word not in ("next", "forward", "from", "in")) or "1"
        if not re.fullmatch("all|[1-9][0-9]{0,18}", amount):
            raise PostgresError(SqlState.NOT_SUPPORTED, "a cursor can only move forward; use NEXT, ALL or a count")
        rows = self._open_cursor(words[-1], formats)
        self.portals[words[-1]].statement.check_columns(rows)
        return rows.take(rows.count if amount == "all" else int(amount))


def _is_query(statement: Statement) -> bool:
    return statement.verb not in _COMMANDS and statement.verb != "fetch" and not _WRITES.fullmatch(statement.verb)


def _must_run(portal: Portal, formats: Sequence[int] | None) -> bool:
    """Return whether a portal's query must run to get its rows in these formats. With None, any format will do.

    Only encoded rows are kept, so another format takes another run, which may return other rows. Therefore, raise
    PostgresError if the format changes after some rows were taken.
    """
    if portal.rows is None:
        return True
    count = len(portal.rows.columns)
    if (
        formats is None
        or not portal.rows.count
        or binary_flags(formats, count) == binary_flags(portal.row_formats, count)
    ):
        return False
    if portal.rows.count < portal.row_count:
        raise PostgresError(SqlState.NOT_SUPPORTED, "a cursor that has moved keeps its format; see DECLARE ... BINARY")
    return True


def _setting_name(words: list[str]) -> str:
    name = " ".join(words).lower()
    return _SETTING_ALIASES.get(name, name)


def _name_and_value(assignment: list[str]) -> tuple[str, str | None]:
    """Return the setting and the value in the words after SET. The value None stands for the default."""
    if assignment[:2] == ["time", "zone"]:
        zone = "".join(assignment[2:])
        interval = re.fullmatch(r"interval([+-]?\d\d?)(:00)?(hour|hourtominute| hours?)?", zone)
        assignment = ["timezone", interval[1] if interval and (interval[2] or interval[3]) else zone]
    if assignment[1:2] in (["="], ["to"]):
        name = assignment[:1]
        value = "".join(", " if word == "," else word for word in assignment[2:])
    else:
        name = assignment[:-1]
        value = "".join(assignment[-1:])
    return _setting_name(name), None if value in ("default", "local") else value
