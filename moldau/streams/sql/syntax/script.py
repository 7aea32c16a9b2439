"""Splits a script into statements, and parses the declarations that Moldau adds to DuckDB's SQL."""

from __future__ import annotations

import re
from functools import partial
from itertools import groupby
from typing import Any

from sqlglot import Token, TokenType, exp

from moldau.streams.sql.syntax.dialect import DIALECT, VerbatimParser, parse, reporting, tokens_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.statements import (
    ColumnDeclaration,
    CreateFunction,
    CreateTable,
    CreateView,
    Option,
    SetTimeZone,
    Statement,
)

_WATERMARK_ADVICE = "instead of WATERMARK, write WITH (timestamp = 'COLUMN', grace = '5 seconds')"
_FOREIGN_CLAUSES = {
    r"\bWINDOW\s+(TUMBLING|HOPPING|SESSION)\s*\(": "write a window in FROM, as in tumble(table, time, size)",
    r"\bEMIT\s+(FINAL|ON\s+WINDOW\s+CLOSE)\s*$": "remove EMIT: a window's result is written when it closes",
    r"\bEMIT\s+CHANGES\s*$": "remove EMIT: a view writes its changes to its topic, and a window when it closes",
    r"\bMATCH_RECOGNIZE\s*\(": "MATCH_RECOGNIZE is not supported: use lag, an interval join or a Python processor",
}


def parse_script(text: str) -> list[Statement]:
    """Split a script into statements, and parse its declarations. Raise `SqlError` for a syntax error.

    Queries, macros and `CREATE TABLE ... AS` are returned unparsed, as plain `Statement`s.
    """
    parts = groupby(tokens_of(text), lambda token: token.token_type is TokenType.SEMICOLON)
    parser = _DeclarationParser(dialect=DIALECT)
    return [reporting(partial(parser.statement, list(tokens), text)) for is_gap, tokens in parts if not is_gap]


def parse_query(statement: Statement) -> exp.Expr:
    """Parse a statement as a query. The source positions in the tree refer to the whole script."""
    try:
        return parse(" " * statement.start + statement.text)
    except SqlError:
        for pattern, advice in _FOREIGN_CLAUSES.items():
            if clause := re.search(pattern, statement.text, re.IGNORECASE):
                raise SqlError(advice, statement.start + clause.start()) from None
        raise


class _DeclarationParser(VerbatimParser):
    """Parses CREATE TABLE, CREATE VIEW, CREATE FUNCTION and SET TimeZone."""

    def statement(self, tokens: list[Token], text: str) -> Statement:
        """Parse the tokens of one statement. `text` is the whole script."""
        read: Any = _DeclarationParser._declaration
        parsed: Any = self._parse(read, tokens, text)[0]
        assert isinstance(parsed, Statement)
        return parsed

    def _declaration(self) -> Statement:
        """Parse a CREATE or SET TimeZone statement. Return any other statement unparsed."""
        whole = self._remainder()
        created = None
        if self._match(TokenType.CREATE):
            created = self._creation(whole)
        elif self._match_text_seq("SET", "TIMEZONE") or self._match_text_seq("SET", "TIME", "ZONE"):
            self._match_texts(("=", "TO"))
            return SetTimeZone(whole.text, whole.start, self._name("a time zone"))
        if created is None or isinstance(created, CreateView):
            self._retreat(len(self._tokens))
        elif self._curr:
            self.raise_error("expected ';'")
        return created or whole

    def _remainder(self) -> Statement:
        """Return the text from the current token to the end of the statement, without consuming it."""
        if not self._curr:
            self.raise_error("expected a query")
        return Statement(self.sql[self._curr.start : self._tokens[-1].end + 1], self._curr.start)

    def _creation(self, whole: Statement) -> Statement | None:
        """Parse the table, view or function after CREATE. Return None for any other form of CREATE."""
        self._match_pair(TokenType.OR, TokenType.REPLACE)
        is_materialized = bool(self._match_text_seq("MATERIALIZED"))
        if not self._match_texts(("VIEW",) if is_materialized else ("VIEW", "TABLE", "FUNCTION")):
            return None
        kind = self._prev.text.lower()
        self._parse_exists(not_=True)
        name = self._name(f"the name of the {kind}")
        if self._match_set((TokenType.DASH, TokenType.DOT), advance=False):
            self.raise_error("write a name with dots or dashes in double quotes")
        has_list = self._match(TokenType.L_PAREN, advance=False)
        if kind == "table":
            return self._table(whole, name)
        if kind == "function":
            if has_list:
                return None
            self._expect("AS")
            return CreateFunction(whole.text, whole.start, name, self._name("'MODULE:FUNCTION'"))
        columns = self._names() if has_list else []
        options = self._options()
        self._expect("AS")
        return CreateView(whole.text, whole.start, name, columns, self._remainder(), is_materialized, options)

    def _table(self, whole: Statement, name: str) -> CreateTable | None:
        """Parse the columns and options of CREATE TABLE. Return None for `CREATE TABLE ... AS`."""
        columns: list[ColumnDeclaration] = []
        key: list[str] = []
        if self._match(TokenType.L_PAREN, advance=False):
            self._parse_wrapped_csv(lambda: self._table_element(columns, key))
        options = self._options()
        if self._match(TokenType.ALIAS):
            return None
        spellings = {column.name.lower(): column.name for column in columns if column.value is None}
        if spellings and (unknown := [part for part in key if part.lower() not in spellings]):
            raise SqlError(f"the primary key column {unknown[0]} is not a stored column of {name}", whole.start)
        key = [spellings.get(part.lower(), part) for part in key]
        return CreateTable(whole.text, whole.start, name, columns, key, options)

    def _table_element(self, columns: list[ColumnDeclaration], key: list[str]) -> None:
        """Parse one column or PRIMARY KEY clause of CREATE TABLE, and add it to `columns` or `key`."""
        if self._match(TokenType.R_PAREN, advance=False) or self._primary_key(key):
            return
        if self._match_text_seq("WATERMARK", "FOR", advance=False):
            raise SqlError(_WATERMARK_ADVICE, self._curr.start)
        name = self._name("a column")
        start = self._prev.start
        if name.lower() in (column.name.lower() for column in columns):
            raise SqlError(f"the column {name} is declared twice", start)
        first = self._curr
        if not self._match_texts(("AS", "GENERATED"), advance=False) and self._parse_types(schema=True) is None:
            self.raise_error(f"expected the type of {name}")
        kind = self.sql[first.start : self._prev.end + 1]
        is_required = False
        if self._match_text_seq("GENERATED", "ALWAYS", "AS") or self._match(TokenType.ALIAS):
            value = self._parse_disjunction() or self.raise_error("expected an expression")
            self._match_texts(("VIRTUAL", "STORED"))
            columns.append(ColumnDeclaration(name, kind, False, start, value.unnest()))
            return
        while self._curr and self._curr.token_type not in (TokenType.COMMA, TokenType.R_PAREN):
            if self._match_pair(TokenType.NOT, TokenType.NULL):
                is_required = True
            elif not (self._match(TokenType.NULL) or self._primary_key(key, name)):
                self.raise_error("expected NOT NULL, PRIMARY KEY, ',' or ')'")
        columns.append(ColumnDeclaration(name, kind, is_required, start))

    def _primary_key(self, key: list[str], column: str = "") -> bool:
        """Parse PRIMARY KEY into `key` if it comes next, and return whether it did."""
        if not self._match(TokenType.PRIMARY_KEY):
            return False
        if key:
            raise SqlError("a table has one primary key: for two columns, write PRIMARY KEY (a, b)", self._prev.start)
        key += [column] if column else self._names()
        self._match_text_seq("NOT", "ENFORCED")
        return True

    def _options(self) -> dict[str, Option]:
        options: dict[str, Option] = {}
        if self._match(TokenType.WITH):
            self._parse_wrapped_csv(lambda: self._option(options))
        return options

    def _option(self, options: dict[str, Option]) -> None:
        """Parse one `name = value` of a WITH clause, and add it to `options` as text."""
        if self._match(TokenType.R_PAREN, advance=False):
            return
        name = self._name("an option").lower()
        start = self._prev.start
        if name in options:
            raise SqlError(f"the option {name} is given twice", start)
        self._expect("=")
        match self._parse_unary():
            case exp.Interval() as interval:
                value = f"{interval.this.name} {interval.text('unit')}".strip()
            case exp.Boolean() | exp.Null() as constant:
                value = str(constant.to_py()).lower()
            case exp.Literal() | exp.Column(table="") as word:
                value = word.name
            case exp.Array() as array:
                value = array.sql("duckdb")
            case _:
                raise SqlError(f"the option {name} needs a constant, as in {name} = 'text'", start)
        options[name] = Option(value, start)

    def _names(self) -> list[str]:
        """Parse a list of column names in parentheses."""
        names: list[str] = []
        self._parse_wrapped_csv(lambda: names.append(self._name("a column")))
        return names

    def _name(self, what: str) -> str:
        name = self._parse_id_var(any_token=True)
        if name is None or not name.name:
            self.raise_error(f"expected {what}")
        return name.name

    def _expect(self, word: str) -> None:
        if not self._match_text_seq(word):
            self.raise_error(f"expected {word}")
