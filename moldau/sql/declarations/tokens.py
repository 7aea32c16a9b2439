"""Splits SQL into statements and words. It uses DuckDB's tokenizer to handle strings and comments."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise

import duckdb

WINDOW_CALL = re.compile(r"\b(tumble|hop|session) \(")  # to be matched against the result of `words_of`
DROP = re.compile(r'drop (materialized view|view|table) (if exists )?(\w+|"(?:[^"]|"")+") (?:cascade |restrict )?')
_NAME = r'\w+|"(?:[^"]|"")+"'
_QUALIFIED_NAME = re.compile(rf"({_NAME})(?:(?= \. ({_NAME})))?")


def split_statements(text: str) -> Iterator[str]:
    """Yield each statement, padded to its original line and column so that error positions stay right."""
    content = text.encode()
    start = None
    for offset, is_end in [*_tokens(content), (len(content), True)]:
        if is_end and start is not None:
            before = content[:start].decode()
            yield "\n" * before.count("\n") + " " * len(before.rpartition("\n")[2]) + content[start:offset].decode()
            start = None
        elif not is_end and start is None:
            start = offset


def is_complete(text: str) -> bool:
    """Return whether the text has no unfinished statement, string or comment."""
    content = f"{text}\n;".encode()
    tokens = _tokens(content)
    return tokens[-1:] == [(len(content) - 1, True)] and all(is_end for _, is_end in tokens[-2:])


def _tokens(content: bytes) -> list[tuple[int, bool]]:
    """Return each token's byte offset, and whether it is a semicolon. Closed comments are left out."""
    tokens = duckdb.tokenize(content.decode() + "\n;")
    return [
        (offset, content[offset : offset + 1] == b";")
        for offset, kind in tokens
        if offset < len(content) and (kind != duckdb.token_type.comment or offset == tokens[-1][0])
    ]


def words_of(text: str) -> str:
    """Return the tokens in lower case, each followed by a space. Comments are left out, and strings are emptied."""
    content = text.encode()
    tokens = [*duckdb.tokenize(text), (len(content), duckdb.token_type.comment)]
    words = (
        "''" if kind == duckdb.token_type.string_const else content[start:end].decode().strip().lower()
        for (start, kind), (end, _) in pairwise(tokens)
        if kind != duckdb.token_type.comment
    )
    return " ".join(words) + " "


def qualified_names(text: str) -> set[tuple[str, str]]:
    """Return both parts of each name of the form `a.b`, in lower case and without quotes."""
    pairs = _QUALIFIED_NAME.findall(words_of(text))
    return {(_unquoted(qualifier), _unquoted(name)) for qualifier, name in pairs if name}


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name


def literal(text: str) -> str:
    """Return text as a SQL string."""
    return "'" + text.replace("'", "''") + "'"
