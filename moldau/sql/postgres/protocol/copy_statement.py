"""Parses `COPY ... TO STDOUT` into a query and the options of its output."""

from __future__ import annotations

import re
import string
from collections import deque
from typing import NamedTuple

from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.settings import BOOLEANS
from moldau.sql.postgres.protocol.statements import token_value, tokens

_NAME = r'(?:\w[\w$]*+|"(?:[^"]|"")+")'
_TABLE = re.compile(
    rf"""copy\s*+ (?P<binary>binary\s++)? (?P<table>{_NAME}(?:\s*+\.\s*+{_NAME})*) \s*+
    (?:\( (?P<columns>\s*+{_NAME}(?:\s*+,\s*+{_NAME})*) \s*+\))?""",
    re.IGNORECASE | re.VERBOSE,
)
_OPTIONS_BY_FORMAT = {
    "binary": ("format", "encoding", "header"),
    "text": ("format", "encoding", "header", "delimiter", "null"),
    "csv": ("format", "encoding", "header", "delimiter", "null", "quote", "escape", "force_quote"),
}
# In the text format, these characters have another meaning after a backslash.
_RESERVED_IN_TEXT = "\\." + string.ascii_lowercase + string.digits

_Option = tuple[str, list[str]]  # a name and its arguments


class CopyOptions(NamedTuple):
    """The options of COPY. `format` is "text", "csv" or "binary". `force_quote` has column names, or "*" for all."""

    format: str
    delimiter: str
    null: str
    has_header: bool
    quote: str
    escape: str
    force_quote: list[str]


class _Tokens:
    """Reads the tokens after a COPY statement's table or query."""

    def __init__(self, text: str) -> None:
        self.remaining = deque(token[0] for token in tokens(text))

    def is_at(self, *keywords: str) -> bool:
        return bool(self.remaining) and self.remaining[0].lower() in keywords

    def accept(self, *keywords: str) -> bool:
        """Skip the next token if it is one of the keywords, and return whether it was."""
        if not self.is_at(*keywords):
            return False
        self.remaining.popleft()
        return True

    def expect(self, keyword: str) -> None:
        if not self.accept(keyword):
            raise self.syntax_error()

    def value(self) -> str:
        if not self.remaining or self.is_at("(", ",", ")"):
            raise self.syntax_error()
        return token_value(self.remaining.popleft())

    def values(self) -> list[str]:
        """Read one or more values that are separated by commas."""
        values = [self.value()]
        while self.accept(","):
            values.append(self.value())
        return values

    def syntax_error(self) -> PostgresError:
        place = f'"{self.remaining[0]}"' if self.remaining else "the end"
        example = "COPY (QUERY) TO STDOUT (FORMAT csv, HEADER)"
        return PostgresError(SqlState.SYNTAX_ERROR, f"syntax error at {place} of COPY; its form is {example}")


def parse_copy(statement: str) -> tuple[str, CopyOptions]:
    """Return the query whose rows a COPY statement sends, and its options. Raise PostgresError if it is invalid."""
    options: list[_Option] = []
    if source := _TABLE.match(statement):
        query = f"SELECT {source['columns'] or '*'} FROM {source['table']}"
        end = source.end()
        if source["binary"]:
            options.append(("format", ["binary"]))
    else:
        query, end = _enclosed_query(statement)
    rest = _Tokens(statement[end:])
    if rest.accept("from"):
        raise PostgresError(SqlState.READ_ONLY, "cannot execute COPY FROM: this database is read-only")
    rest.expect("to")
    if not rest.accept("stdout"):
        raise PostgresError(SqlState.NOT_AUTHORIZED, r"COPY can only write TO STDOUT; for a file, use \copy in psql")
    while rest.remaining:
        rest.accept("with", "using")
        if rest.accept("("):
            options += _option_list(rest)
        elif rest.remaining:
            options.append(_old_option(rest))
    return query, _checked_options(options)


def _enclosed_query(statement: str) -> tuple[str, int]:
    """Return the query in `COPY (QUERY)`, and the position after its closing parenthesis."""
    if opening := re.match(r"(?i)copy\s*\(", statement):
        depth = 0
        for token in tokens(statement):
            depth += {"(": 1, ")": -1}.get(token[0], 0)
            if token[0] == ")" and not depth:
                return statement[opening.end() : token.start()].strip(), token.end()
    raise PostgresError(SqlState.SYNTAX_ERROR, "COPY needs a table, or a query in parentheses")


def _option_list(rest: _Tokens) -> list[_Option]:
    """Read the options after the opening parenthesis of a list such as `(FORMAT csv, HEADER)`."""
    options: list[_Option] = []
    while not options or rest.accept(","):
        name = rest.value()
        if name == "force_quote" and rest.accept("("):
            options.append((name, rest.values()))
            rest.expect(")")
        elif name == "header" and rest.is_at(",", ")"):
            options.append((name, ["true"]))
        else:
            options.append((name, [rest.value()]))
    rest.expect(")")
    if rest.remaining:
        raise rest.syntax_error()
    return options


def _old_option(rest: _Tokens) -> _Option:
    """Read one option in the syntax without parentheses, such as `CSV` or `NULL AS ''`."""
    if rest.is_at("binary", "csv"):
        return "format", [rest.value()]
    if rest.accept("header"):
        return "header", ["true"]
    if rest.accept("force"):
        rest.expect("quote")
        return "force_quote", rest.values()
    if not rest.is_at("delimiter", "delimiters", "null", "quote", "escape", "encoding"):
        raise rest.syntax_error()
    name = rest.value().removesuffix("s")
    rest.accept("as")
    return name, [rest.value()]


def _checked_options(given: list[_Option]) -> CopyOptions:
    """Add the format's defaults to the given options. Raise PostgresError if they do not fit together."""
    values = {name: arguments[0] for name, arguments in given}
    if len(values) < len(given):
        raise PostgresError(SqlState.SYNTAX_ERROR, "COPY has the same option twice; remove one")
    kind = values.get("format", "text")
    if kind not in _OPTIONS_BY_FORMAT:
        raise PostgresError(SqlState.INVALID_SETTING, f'COPY has no format "{kind}"; use text, csv or binary')
    for name in values:
        if name not in _OPTIONS_BY_FORMAT[kind]:
            state = SqlState.NOT_SUPPORTED if name in _OPTIONS_BY_FORMAT["csv"] else SqlState.SYNTAX_ERROR
            raise PostgresError(state, f'COPY TO has no option "{name}" in the format {kind}; remove it')
    if values.get("encoding", "utf8").lower() not in ("utf8", "utf-8", "unicode"):
        raise PostgresError(SqlState.NOT_SUPPORTED, "COPY can only write the encoding UTF8")
    has_header = BOOLEANS.get(values.get("header", "false").lower())
    if has_header is None:
        raise PostgresError(SqlState.SYNTAX_ERROR, "the option HEADER of COPY must be true or false")
    if has_header and kind == "binary":
        raise PostgresError(SqlState.NOT_SUPPORTED, "COPY has no header in the format binary; remove HEADER")
    quote = values.get("quote", '"')
    options = CopyOptions(
        format=kind,
        delimiter=values.get("delimiter", "," if kind == "csv" else "\t"),
        null=values.get("null", "" if kind == "csv" else r"\N"),
        has_header=has_header,
        quote=quote,
        escape=values.get("escape", quote),
        force_quote=dict(given).get("force_quote", []),
    )
    _check_characters(options)
    return options


def _check_characters(options: CopyOptions) -> None:
    """Raise PostgresError if the special characters would make the output ambiguous."""
    if any(len(character.encode()) != 1 for character in (options.delimiter, options.quote, options.escape)):
        raise PostgresError(SqlState.NOT_SUPPORTED, "DELIMITER, QUOTE and ESCAPE of COPY must each be a single byte")
    is_csv = options.format == "csv"
    if options.delimiter in "\r\n" + (options.quote if is_csv else _RESERVED_IN_TEXT):
        raise PostgresError(SqlState.INVALID_SETTING, f"COPY cannot delimit with {options.delimiter!r}; choose another")
    for character in "\r\n" + options.delimiter + (options.quote if is_csv else ""):
        if character in options.null:
            raise PostgresError(SqlState.INVALID_SETTING, f"the option NULL of COPY cannot contain {character!r}")
