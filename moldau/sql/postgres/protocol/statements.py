"""Splits a client's text into statements and words.

The server's process must not pass a client's text to DuckDB, so this module has its own small tokenizer.
"""

from __future__ import annotations

import re
from itertools import islice

from moldau.sql.postgres.protocol.errors import PostgresError, SqlState

# Matches one token. A string without a closing quote matches up to the end of the text, so that the rest of the text is
# not scanned again.
_TOKEN = re.compile(
    r"""--[^\r\n]* | /\* | [eE]'(?:[^'\\]+|\\.|'')*'? | '(?:[^']+|'')*'? | "(?:[^"]+|"")*"?
    | (\$(?!\d)\w*\$) .*? (?:\1|\Z) | -?\w[\w$.]* | \S""",
    re.DOTALL | re.VERBOSE,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")
_WORDS_MAX = 100


def split_statements(text: str) -> list[str]:
    """Return the statements in a text, without comments and semicolons."""
    statements: list[list[str]] = [[]]
    position = 0
    while token := _TOKEN.search(text, position):
        if token[0] == ";":
            statements.append([])
        else:
            statements[-1].append(" " if token[0].startswith(("--", "/*")) else text[position : token.end()])
        position = _comment_end(text, token.start()) if token[0] == "/*" else token.end()
    return [statement for parts in statements if (statement := "".join(parts).strip())]


def _comment_end(text: str, start: int) -> int:
    """Return the position after the block comment at `start`. Comments can be nested."""
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    raise PostgresError(SqlState.SYNTAX_ERROR, "a comment is not closed; add */")


def leading_words(statement: str) -> list[str]:
    """Return a statement's first tokens. Quoted tokens lose their quotes, and the others are in lower case."""
    tokens = (token[0] for token in islice(_TOKEN.finditer(statement), _WORDS_MAX))
    return [token[1:-1].replace(token[0] * 2, token[0]) if token[0] in "'\"" else token.lower() for token in tokens]


def cursor_query(declaration: str) -> str:
    """Return the query of a DECLARE statement, which is the text after FOR."""
    return next((declaration[word.end() :] for word in _TOKEN.finditer(declaration) if word[0].lower() == "for"), "")
