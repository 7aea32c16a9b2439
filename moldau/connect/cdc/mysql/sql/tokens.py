"""Splits a SQL statement into words, names and literals, and skips its comments."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import islice

from moldau.connect.cdc.names import TableId

_TOKEN = re.compile(
    r"""\s+ | /\*M?!\d* | \*/ | /\*.*?\*/ | (?:--\s|\#)[^\n]*
      | (?P<token> `(?:[^`]|``)*` | "(?:[^"\\]|""|\\.)*" | '(?:[^'\\]|''|\\.)*' | [\w$\x80-\U0010ffff]+ | . )""",
    re.VERBOSE | re.DOTALL,
)
_TOKENS_MAX = 200_000  # enough for the server's 4,096 columns or 8,192 partitions
_DEPTH = {"(": 1, ")": -1}


class Tokens:
    """The tokens of a statement, consumed from left to right. After the last token, methods return empty strings."""

    def __init__(self, tokens: Iterable[str], database: str, *, folds_names: bool = False) -> None:
        self.database = database.lower() if folds_names else database
        self._folds_names = folds_names
        self._stack = list(tokens)[::-1]
        self.is_cut = len(self._stack) >= _TOKENS_MAX

    @classmethod
    def of(cls, text: str, database: str, *, folds_names: bool = False) -> Tokens:
        """Split a statement into tokens.

        `database` is the session's default database. `folds_names` means that the server stores table names in lower
        case.
        """
        tokens = (match["token"] for match in _TOKEN.finditer(text) if match["token"])
        return cls(islice(tokens, _TOKENS_MAX), database, folds_names=folds_names)

    def __bool__(self) -> bool:
        return bool(self._stack)

    def peek(self, ahead: int = 0) -> str:
        """Return the next token, or a later one, in capitals."""
        return self._stack[-1 - ahead].upper() if len(self._stack) > ahead else ""

    def take(self) -> str:
        """Take the next token as it is written."""
        return self._stack.pop() if self._stack else ""

    def word(self) -> str:
        """Take the next token in capitals. A quoted name keeps its quotes, so it never equals a keyword."""
        return self.take().upper()

    def skip(self, *words: str) -> bool:
        """Skip each of these optional words, in the given order. Return whether any word was skipped."""
        before = len(self._stack)
        for word in words:
            if self.peek() == word:
                self._stack.pop()
        return len(self._stack) < before

    def skip_past(self, word: str) -> bool:
        """Skip tokens up to and including a word. Return whether the word was found."""
        while self._stack:
            if self.word() == word:
                return True
        return False

    def skip_condition(self) -> bool:
        """Skip IF EXISTS or IF NOT EXISTS, and return whether it was present."""
        return self.peek() == "IF" and self.skip("IF", "NOT", "EXISTS")

    def name(self) -> str:
        """Take a name, and remove its quotes."""
        token = self.take()
        return token[1:-1].replace(token[0] * 2, token[0]) if token[:1] in ("`", '"') else token

    def stored_name(self) -> str:
        """Take the name of a table or database, as the server stores it."""
        return self.name().lower() if self._folds_names else self.name()

    def table(self) -> TableId:
        """Take the name of a table, with or without its database."""
        first = self.stored_name()
        return TableId(first, self.stored_name()) if self.skip(".") else TableId(self.database, first)

    def items(self) -> list[Tokens]:
        """Take a comma-separated list, which ends with the statement or with a closing parenthesis."""
        items: list[list[str]] = [[]]
        depth = 0
        while self._stack and (depth := depth + _DEPTH.get(token := self.take(), 0)) >= 0:
            if token == "," and not depth:
                items.append([])
            elif token != ";":
                items[-1].append(token)
        return [Tokens(item, self.database, folds_names=self._folds_names) for item in items if item]

    def group(self) -> list[Tokens]:
        """Take a list in parentheses and return its items. Return an empty list if no parenthesis follows."""
        return self.items() if self.skip("(") else []

    def words(self) -> list[str]:
        """Return the remaining tokens in capitals, without taking them."""
        return [token.upper() for token in reversed(self._stack)]
