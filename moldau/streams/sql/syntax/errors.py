"""Defines `SqlError`, and adds source positions to its messages. Does not import sqlglot."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sqlglot import exp

_EXCERPT_WIDTH = 100


class SqlError(ValueError):
    """A SQL statement is not valid or not supported. The message shows where the problem is.

    Args:
        reason: What is wrong, and how to fix it.
        at: The syntax node that has the problem, or its index in the text.

    Attributes:
        reason: The message without the position.
        line: The line, counted from 1, or None if it is not known.
        column: The column, counted from 1, or None if it is not known.
    """

    def __init__(self, reason: str, at: exp.Expr | int | None = None) -> None:
        super().__init__(reason)
        self.reason = reason
        self.index = at if at is None or isinstance(at, int) else start_of(at)
        self.line: int | None = None
        self.column: int | None = None


class UnboundedStateWarning(UserWarning):
    """The state of a continuous query grows without bound. The message says why, and how to limit it."""


class SqlNote(UserWarning):
    """A clause of a continuous query is accepted, but has no effect."""


def start_of(node: exp.Expr) -> int | None:
    """Return a node's start index in the SQL text, or None if it is unknown.

    A generated node gets the position of its nearest ancestor that contains parsed text.
    """
    starts: list[int] = [part.meta["start"] for part in node.walk() if "start" in part.meta]
    if starts or node.parent is None:
        return min(starts, default=None)
    return start_of(node.parent)


def line_and_column(text: str, index: int) -> tuple[int, int]:
    return text.count("\n", 0, index) + 1, index - text.rfind("\n", 0, index)


def located(error: SqlError, text: str, file: str = "", default_index: int = 0) -> SqlError:
    """Add the line, the column and an excerpt of `text` to an error that has none yet."""
    if error.line is None:
        line, column = line_and_column(text, min(default_index if error.index is None else error.index, len(text)))
        skipped = max(0, column - _EXCERPT_WIDTH * 3 // 4)
        excerpt = text.split("\n")[line - 1][skipped : skipped + _EXCERPT_WIDTH].replace("\t", " ").rstrip()
        place = f"{file}, line {line}, column {column}".removeprefix(", ")
        error.line = line
        error.column = column
        error.args = (f"{place}: {error.reason}\n  {excerpt}\n  {'^':>{column - skipped}}",)
    return error
