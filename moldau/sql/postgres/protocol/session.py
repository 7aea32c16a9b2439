"""Runs the statements of a PostgreSQL session. It handles SET, BEGIN, FETCH and the like, and passes queries on."""

from __future__ import annotations

import re
from collections.abc import Callable

from moldau.sql.postgres.backend import Job, Rows
from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.limits import PortLimits
from moldau.sql.postgres.protocol.messages import binary_flags
from moldau.sql.postgres.protocol.portals import Named, Portal, Statement
from moldau.sql.postgres.protocol.settings import DEFAULTS, duration_s
from moldau.sql.postgres.protocol.statements import cursor_query, leading_words
from moldau.sql.postgres.protocol.transaction import Status, Transaction

_WRITES = re.compile("alter|comment|create|delete|drop|grant|insert|merge|refresh|revoke|truncate|update|vacuum")
_ENDINGS = ("abort", "commit", "end", "rollback")
# A statement that starts with one of these words has no rows, and never reaches a query process.
_COMMANDS = {
    *(*_ENDINGS, "begin", "start", "savepoint", "release", "set", "reset", "discard", "deallocate", "unlisten"),
    *("declare", "move", "close", "copy", "do", "execute", "listen", "notify", "prepare", ""),
}
_SETTING_ALIASES = {
    "time zone": "timezone",
    "names": "client_encoding",
    "schema": "search_path",
    "transaction isolation level": "transaction_isolation",
}


class Session:
    """The state of one client after its login.

    `run_job` runs a job with a time limit in seconds. `warn` sends a warning to the client.
    """

    def __init__(
        self,
        run_job: Callable[[Job, float], Rows],
        warn: Callable[[str], None],
        settings: dict[str, str],
        limits: PortLimits,
    ) -> None:
        self._run_job = run_job
        self._warn = warn
        self.transaction = Transaction(settings)
        self.portals = Named[Portal]("cursor", limits, SqlState.UNKNOWN_CURSOR, SqlState.DUPLICATE_CURSOR)
        self.statements = Named[Statement](
            "statement", limits, SqlState.UNKNOWN_STATEMENT, SqlState.DUPLICATE_STATEMENT
        )

    def describe(self, statement: Statement) -> Rows:
        """Return a statement's columns and parameter types, without running it."""
        words = self._allowed_words(statement)
        if words[0] in _COMMANDS:
            return Rows(parameter_oids=list(statement.parameter_oids))
        if words[0] == "fetch":
            return self.portals[words[-1]].rows or Rows()
        return self._query(Job(statement.text, statement.parameter_oids, parameters=None), words)

    def open(self, name: str) -> Rows:
        """Run a portal's query, unless it has already run. Return the rows that have not been sent yet.

        A command such as SET has no rows, and is not run by this method.
        """
        portal = self.portals[name]
        statement, words = portal.statement, self._allowed_words(portal.statement)
        if portal.rows is None and words[0] not in _COMMANDS:
            self.portals.check_room(name)
            if words[0] == "fetch":
                portal.rows, portal.tag = self._fetch(words, portal), "FETCH {}"
            else:
                job = Job(statement.text, statement.parameter_oids, portal.parameters, portal.formats)
                portal.rows = self._query(job, words)
        return portal.rows or Rows()

    def execute(self, name: str) -> Rows:
        """Run a portal's query or command, unless it has already run. Return the rows that have not been sent yet."""
        portal, rows = self.portals[name], self.open(name)
        if portal.rows is None:
            portal.tag, portal.rows = self._run_command(leading_words(portal.statement.text), portal), rows
        portal.statement.check_columns(rows)
        return rows

    def end_transaction(self, *, commit: bool) -> None:
        self.transaction.end(commit=commit)
        for name in [name for name, portal in self.portals.items() if not portal.is_held]:
            del self.portals[name]

    def _allowed_words(self, statement: Statement) -> list[str]:
        """Return a statement's first words. Raise PostgresError for a write, and in a failed transaction."""
        words = leading_words(statement.text) or [""]
        if self.transaction.status is Status.FAILED and words[0] not in ("", *_ENDINGS):
            raise PostgresError(SqlState.FAILED_TRANSACTION, "current transaction is aborted; run ROLLBACK")
        if _WRITES.fullmatch(words[0]):
            raise PostgresError(SqlState.READ_ONLY, f"cannot execute {words[0].upper()}: this database is read-only")
        return words

    def _query(self, job: Job, words: list[str]) -> Rows:
        """Run a job with the session's settings, and send its warnings. SHOW of a setting becomes a SELECT."""
        settings, text = self.transaction.settings, job.text
        if words == ["show", "all"]:
            text = "SELECT name, setting FROM pg_catalog.pg_settings ORDER BY name"
        elif words[0] == "show" and (name := _setting_name(words[1:])) in DEFAULTS:
            text = f"SELECT current_setting('{name}') AS {name}"
        rows = self._run_job(job._replace(text=text, settings=settings), duration_s(settings["statement_timeout"]))
        for warning in rows.warnings if settings["client_min_messages"].lower() != "error" else ():
            self._warn(warning)
        return rows

    def _run_command(self, words: list[str], portal: Portal) -> str:
        """Run a statement that has no rows, and return the text for CommandComplete."""
        match words:
            case []:
                return ""
            case ["begin" | "start", *modes] | ["set", "transaction", *modes] | ["set", _, "characteristics", *modes]:
                if "repeatable" in modes or "serializable" in modes:
                    self._warn("the isolation level stays READ COMMITTED: each query reads the latest records")
                if words[0] != "set":
                    self.transaction.status = Status.OPEN
                    return "BEGIN"
            case [ending] | [ending, "work" | "transaction"] if ending in _ENDINGS:
                commit = ending in ("commit", "end") and self.transaction.status is not Status.FAILED
                self.end_transaction(commit=commit)
                return "COMMIT" if commit else "ROLLBACK"
            case ["savepoint", name]:
                self.transaction.add_savepoint(name)
            case ["release", name] | ["release", "savepoint", name]:
                self.transaction.release(name)
            case ["rollback", *options, name] if "to" in options:
                self.transaction.roll_back_to(name)
            case ["set", "local" | "session", *assignment] | ["set", *assignment]:
                self.transaction.set(*_name_and_value(assignment), is_local=words[1:2] == ["local"])
            case ["reset" | "close" | "deallocate" | "discard" as verb, "all"]:
                if verb in ("reset", "discard"):
                    self.transaction.reset_all()
                if verb in ("close", "discard"):
                    self.portals.clear()
                if verb in ("deallocate", "discard"):
                    self.statements.clear()
                    return f"{verb.upper()} ALL"
            case ["reset", *setting]:
                self.transaction.set(_setting_name(setting), None)
            case ["deallocate", name] | ["deallocate", "prepare", name]:
                self.statements.remove(name)
            case ["declare", name, *options] if "for" in options:
                self._declare(name, options[: options.index("for")], portal)
                return "DECLARE CURSOR"
            case ["move", *_]:
                return f"MOVE {self._fetch(words, portal).count}"
            case ["close", name]:
                self.portals.remove(name)
                return "CLOSE CURSOR"
            case ["unlisten" | "discard", _]:
                pass  # connection pools send these, although there is nothing to remove
            case ["copy", *_]:
                raise PostgresError(SqlState.NOT_SUPPORTED, "COPY is not supported; export with psql --csv -c QUERY")
            case _:
                raise PostgresError(SqlState.NOT_SUPPORTED, f"this {words[0].upper()} statement is not supported")
        return words[0].upper()

    def _declare(self, name: str, options: list[str], declaration: Portal) -> None:
        """Open a cursor, and run its query."""
        if "with" not in options and self.transaction.status is Status.IDLE:
            raise PostgresError(SqlState.NO_TRANSACTION, "DECLARE needs a transaction; run BEGIN, or add WITH HOLD")
        query = Statement(cursor_query(declaration.statement.text), declaration.statement.parameter_oids)
        self.portals.add(name, Portal(query, declaration.parameters, ["binary" in options]))
        self.open(name)
        self.portals[name].is_held = "with" in options

    def _fetch(self, words: list[str], portal: Portal) -> Rows:
        """Remove the rows that FETCH or MOVE asks for from their cursor, and return them."""
        amount = " ".join(word for word in words[1:-1] if word not in ("next", "forward", "from", "in")) or "1"
        if not re.fullmatch("all|[1-9][0-9]{0,18}", amount):
            raise PostgresError(SqlState.NOT_SUPPORTED, "a cursor can only move forward; use NEXT, ALL or a count")
        cursor = self.portals[words[-1]]
        rows = cursor.rows or Rows()
        portal.formats = portal.formats or cursor.formats
        if binary_flags(portal.formats, len(rows.columns)) != binary_flags(cursor.formats, len(rows.columns)):
            raise PostgresError(SqlState.NOT_SUPPORTED, "FETCH must use the cursor's format; see DECLARE ... BINARY")
        return rows.take(rows.count if amount == "all" else int(amount))


def _setting_name(words: list[str]) -> str:
    name = " ".join(words).lower()
    return _SETTING_ALIASES.get(name, name)


def _name_and_value(assignment: list[str]) -> tuple[str, str | None]:
    """Return the setting and the value in the words after SET. The value None stands for the default."""
    if assignment[1:2] in (["="], ["to"]):
        name, value = assignment[:1], "".join(", " if word == "," else word for word in assignment[2:])
    else:
        name, value = assignment[:-1], "".join(assignment[-1:])
    return _setting_name(name), None if value in ("default", "local") else value
