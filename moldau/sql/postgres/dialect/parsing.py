"""Parses a query with sqlglot, in a way that keeps the names and arguments of its functions as they were written."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from textwrap import shorten
from typing import Any, ClassVar

from sqlglot import exp
from sqlglot.dialects.postgres import Postgres
from sqlglot.errors import ErrorLevel, ParseError, SqlglotError
from sqlglot.parsers.postgres import PostgresParser
from sqlglot.tokenizer_core import Token, TokenType

from moldau.sql.errors import QueryError
from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.rules.rejected import JSON_PATH_ADVICE, JSON_SYNTAX, TEXT_SEARCH_ADVICE

LAMBDA = "lambda "

_DIALECT = Postgres()
_USE_DUCKDB = "If this is syntax that only DuckDB has, run SET moldau.dialect = duckdb"
_LOOKAHEAD = 5
_QUERY_STARTS = ("SELECT", "WITH", "VALUES", "TABLE", "FROM", "(")
_DUCKDB_CLAUSES = {("COLUMNS", "("), ("PIVOT", "("), ("UNPIVOT", "("), ("USING", "SAMPLE"), ("MAP", "{")}
# PostgreSQL takes these words for a table's alias, which would turn `a ANTI JOIN b` into an inner join.
_DUCKDB_KEYWORDS = {TokenType.ANTI, TokenType.SEMI, TokenType.ASOF, TokenType.QUALIFY}
_INTERVAL_FIELDS = ("YEAR", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND")
# These functions have keywords between their arguments.
_SPECIAL_SYNTAX = ("CAST", "TRY_CAST", "EXTRACT", "JSON_OBJECT", "OVERLAY", "POSITION", "SUBSTRING", "TRIM")
_JSON_OPERATORS = {
    TokenType.ARROW: "->",
    TokenType.DARROW: "->>",
    TokenType.HASH_ARROW: "#>",
    TokenType.DHASH_ARROW: "#>>",
    TokenType.PLACEHOLDER: "?",
}


def _operator_builder(symbol: str) -> Callable[..., exp.Operator]:
    return lambda _parser, left, right: exp.Operator(this=left, operator=symbol, expression=right)


class _Parser(PostgresParser):
    FUNCTIONS: ClassVar[dict[str, Any]] = {}
    FUNCTION_PARSERS: ClassVar[dict[str, Any]] = {
        name: PostgresParser.FUNCTION_PARSERS[name] for name in _SPECIAL_SYNTAX
    }
    JSON_OPERATORS: ClassVar[dict[TokenType, Any]] = {
        token: _operator_builder(symbol) for token, symbol in _JSON_OPERATORS.items()
    }
    JSON_KEY_VALUE_SEPARATOR_TOKENS: ClassVar[set[TokenType]] = {TokenType.COLON}
    LAMBDAS: ClassVar[dict[TokenType, Any]] = {TokenType.FARROW: PostgresParser.LAMBDAS[TokenType.FARROW]}
    TABLE_ALIAS_TOKENS: ClassVar[set[TokenType]] = PostgresParser.TABLE_ALIAS_TOKENS - _DUCKDB_KEYWORDS


def tokenize(text: str) -> list[Token]:
    """Split a query into tokens, or raise QueryError."""
    try:
        return _DIALECT.tokenize(text)
    except SqlglotError as error:
        raise QueryError(f"Parser Error: {error}") from None


def is_duckdb_statement(tokens: list[Token]) -> bool:
    """Return whether a statement is no query, or has a clause of DuckDB that the translation cannot follow."""
    words = list(map(_word, tokens))
    if not words or words[0] not in _QUERY_STARTS:
        return True
    for previous, word, following in zip(words, words[1:], words[2:], strict=False):
        if (word, following) in _DUCKDB_CLAUSES and previous not in ("AS", "WITH", "RECURSIVE"):
            return True
    return False


def parse(text: str, tokens: list[Token]) -> exp.Expr:
    """Return the syntax tree of one query, or raise QueryError."""
    try:
        trees = [tree for tree in _Parser(dialect=_DIALECT).parse(_adapted(tokens), text) if tree]
    except ParseError as error:
        if any(problem["description"].endswith("JSONKeyValue'>") for problem in error.errors):
            raise unsupported("json_object with arrays", "use jsonb_build_object") from None
        place = f' at or near "{error.errors[0]["highlight"]}"' if error.errors else ""
        raise QueryError(f"Parser Error: syntax error{place}. {_USE_DUCKDB}") from None
    trees = [tree for tree in trees if not isinstance(tree, exp.Semicolon)]
    if len(trees) != 1 or trees[0].find(exp.DML, exp.Into):
        raise QueryError("only a single query is allowed here, such as SELECT, DESCRIBE or SHOW TABLES")
    return trees[0]


def name_of(node: exp.Expr) -> str:
    """Return an identifier as PostgreSQL reads it. Without quotes, its ASCII letters are in lower case."""
    return node.name if node.args.get("quoted") else node.name.encode().lower().decode()


def require_only(node: exp.Expr, *parts: str) -> None:
    """Reject a node that has other parts than these, so that no clause is silently ignored."""
    for part, content in node.args.items():
        if content and part not in parts:
            raise unsupported(f'"{part.strip("_")}" in {excerpt(node)}')


def excerpt(node: exp.Expr | None) -> str:
    """Return the start of a node's SQL, for an error message. sqlglot has None for some missing operands."""
    if node is None:
        return "an operator without an operand"
    return shorten(node.sql(_DIALECT, unsupported_level=ErrorLevel.IGNORE), 80)


def _word(token: Token) -> str:
    """Return a keyword, name or symbol in upper case. A string or quoted name gives only a quote."""
    if token.token_type.name.endswith("STRING"):
        return "'"
    return '"' if token.token_type == TokenType.IDENTIFIER else token.text.upper()


def _adapted(tokens: list[Token]) -> list[Token]:
    """Replace the tokens that sqlglot would reject, or would read differently from PostgreSQL."""
    words = [*map(_word, tokens), "", ""]
    adapted: list[Token] = []
    index = 0
    while index < len(tokens):
        count, replacement = _replacement(tokens[index : index + _LOOKAHEAD], words[index : index + _LOOKAHEAD])
        adapted += replacement
        index += count
    return adapted


def _replacement(tokens: list[Token], words: list[str]) -> tuple[int, list[Token]]:
    """Return how many of the first tokens are replaced, and their replacement."""
    for replace in (_typed_literal, _operator, _call):
        if replacement := replace(tokens, words):
            return replacement
    return 1, tokens[:1]


def _typed_literal(tokens: list[Token], words: list[str]) -> tuple[int, list[Token]] | None:
    """Replace a string that follows the name of its type, such as `date '2026-05-04'`, with a cast in parentheses."""
    first = tokens[0]
    match words:
        case ["INTERVAL", "'", following, *_] if following.removesuffix("S") not in _INTERVAL_FIELDS:
            return 2, _enclosed([tokens[1], _token_at(first, TokenType.DCOLON, "::"), first], first)
        case [_, "'", *_] if first.token_type in _Parser.TYPE_TOKENS and words[0] not in ("INTERVAL", "NULL", "RANGE"):
            return 2, _enclosed([tokens[1], _token_at(first, TokenType.DCOLON, "::"), first], first)
        case [_, "WITH" | "WITHOUT", "TIME", "ZONE", "'", *_]:
            return 5, _enclosed(tokens[:5], first)
    return None


def _operator(tokens: list[Token], words: list[str]) -> tuple[int, list[Token]] | None:
    """Replace an operator or a slice that sqlglot does not read as PostgreSQL or DuckDB does."""
    first = tokens[0]
    token = partial(_token_at, first)
    match words:
        case ["[", ":", *_]:
            return 1, [first, token(TokenType.NUMBER, "1")]
        # sqlglot would give ~~ the precedence of LIKE, and would negate the whole of `!~ ANY`.
        case ["!", "~" | "~*" | "~~" | "~~*" as symbol, *_]:
            return 2, [token(TokenType.OPERATOR, "OPERATOR"), *_enclosed([token(TokenType.VAR, f"!{symbol}")], first)]
        case ["~~" | "~~*", *_]:
            return 1, [token(TokenType.OPERATOR, "OPERATOR"), *_enclosed([first], first)]
        case ["/", "/", *_]:
            return 2, [token(TokenType.DIV, "//")]
        case ["*", "*", *_]:
            return 2, [token(TokenType.CARET, "^")]
    return None


def _call(tokens: list[Token], words: list[str]) -> tuple[int, list[Token]] | None:
    """Replace or reject the name of a function, or the start of a lambda, that sqlglot would misread."""
    first = tokens[0]
    token = partial(_token_at, first)
    match words:
        case [_, ".", *_] if first.text.lower() == "pg_catalog":
            return 2, []
        case ['"', "(", *_] if first.text == "position":  # sqlglot would swap the arguments
            raise unsupported('"position" as an ordinary function', "use strpos")
        case [name, "(", *_] if name in JSON_SYNTAX:  # sqlglot would report their clauses as syntax errors
            raise unsupported(name, JSON_SYNTAX[name])
        case ["@@", *_]:
            raise unsupported("the operator @@", f"for text, {TEXT_SEARCH_ADVICE}; for jsonb, {JSON_PATH_ADVICE}")
        case ["@?", *_]:
            raise unsupported("the operator @?", JSON_PATH_ADVICE)
        case ["UNNEST", "(", *_]:
            return 1, [token(TokenType.VAR, "unnest")]
        # A lambda of DuckDB becomes a named argument, whose name lists the variables.
        case ["LAMBDA", _, ":", *_] | ["LAMBDA", _, ",", _, ":", *_]:
            end = words.index(":")
            names = " ".join(variable.text.lower() for variable in tokens[1:end:2])
            return end + 1, [token(TokenType.VAR, LAMBDA + names), token(TokenType.FARROW, "=>")]
    return None


def _token_at(place: Token, kind: TokenType, text: str) -> Token:
    """Return a new token at the position of `place`, so that a syntax error points to the user's text."""
    return Token(kind, text, place.line, place.col, place.start, place.end)


def _enclosed(inner: list[Token], place: Token) -> list[Token]:
    return [_token_at(place, TokenType.L_PAREN, "("), *inner, _token_at(place, TokenType.R_PAREN, ")")]
