"""Defines a variant of sqlglot's DuckDB dialect that omits the rewrites for other databases.

The syntax trees are turned back into text for DuckDB, so a tree must preserve what the user wrote. Function calls
therefore stay anonymous, and JSON paths stay strings.

sqlglot has no public way to change a grammar rule. Like its own dialects, this one overrides private methods of the
parser, so `pyproject.toml` pins sqlglot to one minor version.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any, ClassVar, NoReturn

from sqlglot import ErrorLevel, Generator, Token, TokenType, exp
from sqlglot.dialects.duckdb import DuckDB
from sqlglot.errors import ParseError, TokenError, UnsupportedError
from sqlglot.generators.duckdb import DuckDBGenerator
from sqlglot.parsers.duckdb import DuckDBParser

from moldau.streams.sql.syntax.errors import SqlError

_WITH_KEYWORDS = ("CAST", "TRY_CAST", "EXTRACT", "POSITION", "SUBSTRING", "TRIM", "OVERLAY")
_INTERVAL_STARTS = (TokenType.STRING, TokenType.NUMBER, TokenType.L_PAREN, TokenType.PLACEHOLDER, TokenType.PARAMETER)


class _ParseErrorAt(ParseError):
    """A parse error with its index in the text. It must be a `ParseError`, so that sqlglot can backtrack."""

    index = 0


class VerbatimParser(DuckDBParser):
    """A DuckDB parser that keeps expressions as they were written, and records their source positions."""

    FUNCTIONS: ClassVar[Any] = {}
    ARRAY_CONSTRUCTORS: ClassVar[Any] = {}  # otherwise `list(a)[1]` would be parsed as an array literal
    SUPPORTS_MULTI_PART_INTERVAL_ADD = False
    # Do not parse `->` as a lambda, because it is the operator that extracts JSON.
    LAMBDAS: ClassVar[Any] = {TokenType.FARROW: DuckDBParser.LAMBDAS[TokenType.FARROW]}
    FUNCTION_PARSERS: ClassVar[Any] = {name: DuckDBParser.FUNCTION_PARSERS[name] for name in _WITH_KEYWORDS}
    FUNC_TOKENS: ClassVar[Any] = DuckDBParser.FUNC_TOKENS | {TokenType.SESSION, TokenType.APPLY}

    def raise_error(self, message: str, token: Any = None) -> NoReturn:
        """Raise a syntax error at a token, without the parts of sqlglot's message that show its internals."""
        token = token or self._curr
        hint = "" if re.search(r"<class|<Token|Unexpected token", message) else f": {message[0].lower()}{message[1:]}"
        error = _ParseErrorAt(f"syntax error at {repr(token.text) if token else 'the end of the statement'}{hint}")
        error.index = token.start if token else self._prev.end + 1
        error.errors = [{}]  # sqlglot expects an entry here, to which it adds context
        raise error

    def _warn_unsupported(self) -> None:
        self.raise_error("this statement is not supported", self._tokens[0])

    def _started(self, parse: Callable[..., Any], *args: Any, **options: Any) -> Any:
        """Call a parsing method, and record where its node starts in the text.

        sqlglot itself records only the positions of names and literals.
        """
        token = self._curr
        node = parse(*args, **options)
        if node is not None and token:
            node.meta.setdefault("start", token.start)
        return node

    def _parse_unary(self, *args: Any, **options: Any) -> Any:
        return self._started(super()._parse_unary, *args, **options)

    def _parse_type(self, *args: Any, **options: Any) -> Any:
        """Parse a type as sqlglot does, but do not mistake a column for a type.

        This mistake could happen in two cases: `interval` without a value after it, and a type name with an index, such
        as `text[1]`.
        """
        if self._curr.token_type is TokenType.INTERVAL and self._next.token_type not in _INTERVAL_STARTS:
            return self._parse_id_var() if options.get("fallback_to_identifier") else self._parse_column()
        is_indexed = self._curr.token_type in self.TYPE_TOKENS and self._next.token_type is TokenType.L_BRACKET
        if is_indexed and not self._match(TokenType.ARRAY) and not options.get("fallback_to_identifier"):
            return self._parse_column()
        return super()._parse_type(*args, **options)

    def _parse_join(self, *args: Any, **options: Any) -> Any:
        """Parse a join, and record whether it was written as a comma or as CROSS JOIN."""
        first = self._curr.token_type
        if join := self._started(super()._parse_join, *args, **options):
            join.meta.update(is_comma=first is TokenType.COMMA, is_cross=first is TokenType.CROSS)
        return join

    def _parse_table(self, *args: Any, **options: Any) -> Any:
        """Parse a table as sqlglot does, but also accept FOR SYSTEM_TIME after the table's alias."""
        table = super()._parse_table(*args, **options)
        if isinstance(table, exp.Table) and not table.args.get("version") and (version := self._parse_version()):
            table.set("version", version)
        return table

    def _parse_select(self, *args: Any, **options: Any) -> Any:
        return self._started(super()._parse_select, *args, **options)

    def _parse_expression(self) -> exp.Expr | None:
        """Parse an expression, and record its original text."""
        first = self._curr
        node = super()._parse_expression()
        if node is not None and first:  # DuckDB derives a column's default name from this text
            node.meta["text"] = self.sql[first.start : self._prev.end + 1]
        return node

    def _parse_extract(self) -> Any:
        """Parse `extract(PART FROM time)` as a call of `date_part`."""
        part = self._parse_id_var(any_token=True)
        if part is None or not self._match(TokenType.FROM):
            self.raise_error("write extract(PART FROM time)")
        return exp.Anonymous(this="date_part", expressions=[exp.Literal.string(part.name), self._parse_disjunction()])

    def _parse_interval_span(self, this: exp.Expr, *args: Any, **options: Any) -> Any:
        if this.is_string and re.search("[A-Za-z:]", this.name):  # the string already contains its units
            return exp.Interval(this=this)
        return super()._parse_interval_span(this, *args, **options)

    def _parse_comprehension(self, this: exp.Expr | None) -> Any:
        """Parse a list comprehension, so that its loop variables are not mistaken for columns."""
        node = super()._parse_comprehension(this)
        if node is not None:
            parameters = [name for name in (node.expression, node.args.get("position")) if name]
            for part in "this", "condition":
                node.set(part, self._replace_lambda(node.args.get(part), parameters))
        return node

    def _replace_lambda(self, node: exp.Expr | None, expressions: list[exp.Expr]) -> exp.Expr | None:
        """Return a lambda's body with its parameters as plain identifiers instead of columns."""
        names = {parameter.name.lower() for parameter in expressions}

        def without_column(part: exp.Expr) -> exp.Expr:
            is_parameter = isinstance(part, exp.Column) and part.parts[0].name.lower() in names
            return dotted(part.parts) if isinstance(part, exp.Column) and is_parameter else part

        return node and node.transform(without_column)

    def _parse_map(self) -> Any:
        """Parse a MAP constructor. Return None if `map` is the name of a column here."""
        if self._curr.token_type in (TokenType.L_PAREN, TokenType.L_BRACE):
            return super()._parse_map()
        self._retreat(self._index - 1)  # step back, so that `map` is parsed as a column
        return None

    def _parse_column_ops(self, this: exp.Expr | None) -> exp.Expr | None:
        return super()._parse_column_ops(self._parse_chained_call(this))

    def _parse_bracket(self, this: exp.Expr | None = None) -> Any:
        return self._parse_chained_call(super()._parse_bracket(this))

    def _parse_chained_call(self, node: exp.Expr | None) -> Any:
        """Parse a method-style call that follows `node`, as in `a.round()` or `sum(a).round()`.

        sqlglot would mistake `a` for the name of a schema.
        """
        following = [token.token_type for token in self._tokens[self._index : self._index + 3 : 2]]
        if node is None or following != [TokenType.DOT, TokenType.L_PAREN]:
            return node
        self._advance()
        whole = exp.Paren(this=self._parse_field(any_token=True, anonymous_func=True))
        call = whole.this
        while isinstance(call, exp.Window | exp.Filter):
            call = call.this
        if call is None:
            self.raise_error("expected a function")
        call.replace(exp.Dot(this=node, expression=call.copy()))
        return self._parse_bracket(whole.this.pop())

    def _parse_function_args(self, alias: bool = False, name: str = "") -> Any:  # noqa: ARG002
        self._match(TokenType.TABLE)  # skip the optional keyword in Flink's tumble(TABLE bids, ...)
        return super()._parse_function_args(alias)  # With the name of a list function, `->` would be a lambda.


def dotted(parts: Sequence[exp.Expr]) -> exp.Expr:
    """Join expressions with dots, as in `a.b.c`."""
    return reduce(lambda left, right: exp.Dot(this=left, expression=right), (part.copy() for part in parts))


class _VerbatimGenerator(DuckDBGenerator):
    MULTI_ARG_DISTINCT = True

    withingroup_sql = Generator.withingroup_sql
    ignorenulls_sql = Generator.ignorenulls_sql
    respectnulls_sql = Generator.respectnulls_sql

    def datatype_sql(self, expression: exp.DataType) -> str:
        text = super().datatype_sql(expression)
        # Sqlglot writes FLOAT(p) as REAL(p), but DuckDB accepts a precision only after FLOAT.
        return f"FLOAT{text.removeprefix('REAL')}" if text.startswith("REAL(") else text


class _VerbatimTokenizer(DuckDB.Tokenizer):
    # No step supports this clause. As a syntax error, it gets a message that names the alternatives.
    KEYWORDS: ClassVar[Any] = {
        word: token for word, token in DuckDB.Tokenizer.KEYWORDS.items() if token is not TokenType.MATCH_RECOGNIZE
    }


class VerbatimDuckDB(DuckDB):
    Tokenizer = _VerbatimTokenizer
    Parser = VerbatimParser
    Generator = _VerbatimGenerator

    def to_json_path(self, path: exp.Expr | None) -> exp.Expr | None:
        """Keep a JSON path as it was written, instead of parsing it."""
        return path


DIALECT = VerbatimDuckDB()


def needs_parentheses(node: exp.Expr) -> bool:
    """Return whether DuckDB and sqlglot disagree on the precedence of this operator and its parent."""
    parent = node.parent
    extractions = (exp.JSONExtract, exp.JSONExtractScalar)
    if node.arg_key == "this" and isinstance(node, exp.JSONExtract):
        return isinstance(parent, exp.Binary | exp.Predicate) and not isinstance(parent, extractions)
    if node.arg_key == "this" and isinstance(node, exp.BitwiseNot):
        return isinstance(parent, exp.Add | exp.Sub | exp.Mul | exp.Div | exp.IntDiv | exp.Mod | exp.Pow)
    is_bitwise = isinstance(parent, exp.BitwiseAnd | exp.BitwiseOr | exp.BitwiseLeftShift | exp.BitwiseRightShift)
    return is_bitwise and node.arg_key == "this" and isinstance(node, (exp.DPipe, *extractions))


def tokens_of(text: str) -> list[Token]:
    tokenizer = DIALECT.tokenizer()
    try:
        return tokenizer.tokenize(text)
    except TokenError:
        rest = text[tokenizer.tokens[-1].end + 1 :] if tokenizer.tokens else text
        reason = "a string, a quoted name or a comment is not closed"
        raise SqlError(reason, len(text) - len(rest.lstrip())) from None


def reporting[T](work: Callable[[], T]) -> T:
    """Run a parser, and raise its errors as `SqlError`."""
    try:
        return work()
    except ParseError as error:
        raise SqlError(str(error), getattr(error, "index", None)) from None
    except RecursionError:
        raise SqlError("the statement is nested too deeply: move some of it into a view") from None


def parse(text: str) -> exp.Expr:
    """Parse one query or expression. Raise `SqlError` if it is not valid."""
    trees = [tree for tree in reporting(lambda: DIALECT.parser().parse(tokens_of(text), text)) if tree is not None]
    if len(trees) != 1:
        raise SqlError(f"expected one statement, but found {len(trees)}", len(text))
    return trees[0]


def sql_of(node: exp.Expr) -> str:
    try:
        return DIALECT.generate(node, comments=False, normalize_functions="lower", unsupported_level=ErrorLevel.RAISE)
    except UnsupportedError as error:
        raise SqlError(f"this expression is not supported: {error}", node) from None
