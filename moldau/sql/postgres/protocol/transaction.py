"""Tracks the transaction of a session. Because nothing can be written, a rollback restores only settings."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.settings import checked_value

_SAVEPOINTS_MAX = 1000
_NAME_LENGTH_MAX = 255


class Status(Enum):
    """The state of a transaction, with the letter that ReadyForQuery has for it."""

    IDLE = b"I"
    OPEN = b"T"
    FAILED = b"E"


class _Savepoint(NamedTuple):
    name: str | None  # None marks the start of the transaction
    settings: dict[str, str]
    settings_after_commit: dict[str, str]


class Transaction:
    """A session's transaction status, savepoints and current settings."""

    def __init__(self, initial_settings: dict[str, str]) -> None:
        self.status = Status.IDLE
        # These dictionaries are replaced and never changed, so savepoints can share them.
        self.settings = self._settings_after_commit = self._initial_settings = initial_settings
        self._savepoints = [_Savepoint(None, initial_settings, initial_settings)]

    def set(self, name: str, value: str | None, *, is_local: bool = False) -> None:
        """Change a setting, or reset it if `value` is None. A local change ends with the transaction."""
        if value is None:
            value = self._initial_settings.get(name, "")
        change = {name: checked_value(name, value, self.settings)}
        self.settings = self.settings | change
        if not is_local:
            self._settings_after_commit = self._settings_after_commit | change

    def reset_all(self) -> None:
        self.settings = self._settings_after_commit = self._initial_settings

    def end(self, *, commit: bool) -> None:
        """Commit or roll back. This also ends the implicit transaction of statements that had no BEGIN."""
        self.status = Status.IDLE
        settings = self._settings_after_commit if commit else self._savepoints[0].settings
        self.settings = self._settings_after_commit = settings
        self._savepoints = [_Savepoint(None, settings, settings)]

    def fail(self) -> None:
        """Record an error. An implicit transaction is rolled back, and an explicit one waits for ROLLBACK."""
        if self.status is Status.IDLE:
            self.end(commit=False)
        else:
            self.status = Status.FAILED

    def add_savepoint(self, name: str) -> None:
        if self.status is Status.IDLE:
            raise PostgresError(SqlState.NO_TRANSACTION, "SAVEPOINT needs a transaction; run BEGIN first")
        self._savepoints.append(_Savepoint(name[:_NAME_LENGTH_MAX], self.settings, self._settings_after_commit))
        # Some drivers never release their savepoints. Forget the oldest ones, so that memory stays bounded.
        del self._savepoints[1:-_SAVEPOINTS_MAX]

    def release(self, name: str) -> _Savepoint:
        """Remove and return the newest savepoint with this name. All later savepoints are removed too."""
        for index, savepoint in reversed(list(enumerate(self._savepoints))):
            if savepoint.name == name[:_NAME_LENGTH_MAX]:
                del self._savepoints[index:]
                return savepoint
        raise PostgresError(SqlState.UNKNOWN_SAVEPOINT, f'savepoint "{name}" does not exist')

    def roll_back_to(self, name: str) -> None:
        _, self.settings, self._settings_after_commit = self.release(name)
        self.status = Status.OPEN
        self.add_savepoint(name)
