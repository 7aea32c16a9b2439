"""`col`: row-wise expressions over the fields of a value, named as in polars.

An expression is only a syntax tree, so building one does not import polars.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any


class Expr:
    """A value per row, built from `col`, operators and the methods below. Use `&`, `|`, `~` for and, or, not.

    Nulls propagate as in polars: a comparison with null is null, and a filter drops the row.
    """

    def __eq__(self, other: object) -> Expr:  # type: ignore[override]
        return OperationExpr("==", (self, _expr(other)))

    def __ne__(self, other: object) -> Expr:  # type: ignore[override]
        return OperationExpr("!=", (self, _expr(other)))

    __hash__ = None  # type: ignore[assignment]

    def __lt__(self, other: object) -> Expr:
        return OperationExpr("<", (self, _expr(other)))

    def __le__(self, other: object) -> Expr:
        return OperationExpr("<=", (self, _expr(other)))

    def __gt__(self, other: object) -> Expr:
        return OperationExpr(">", (self, _expr(other)))

    def __ge__(self, other: object) -> Expr:
        return OperationExpr(">=", (self, _expr(other)))

    def __add__(self, other: object) -> Expr:
        return OperationExpr("+", (self, _expr(other)))

    def __radd__(self, other: object) -> Expr:
        return OperationExpr("+", (_expr(other), self))

    def __sub__(self, other: object) -> Expr:
        return OperationExpr("-", (self, _expr(other)))

    def __rsub__(self, other: object) -> Expr:
        return OperationExpr("-", (_expr(other), self))

    def __mul__(self, other: object) -> Expr:
        return OperationExpr("*", (self, _expr(other)))

    def __rmul__(self, other: object) -> Expr:
        return OperationExpr("*", (_expr(other), self))

    def __truediv__(self, other: object) -> Expr:
        return OperationExpr("/", (self, _expr(other)))

    def __rtruediv__(self, other: object) -> Expr:
        return OperationExpr("/", (_expr(other), self))

    def __floordiv__(self, other: object) -> Expr:
        return OperationExpr("//", (self, _expr(other)))

    def __mod__(self, other: object) -> Expr:
        return OperationExpr("%", (self, _expr(other)))

    def __and__(self, other: object) -> Expr:
        return OperationExpr("&", (self, _expr(other)))

    def __or__(self, other: object) -> Expr:
        return OperationExpr("|", (self, _expr(other)))

    def __invert__(self) -> Expr:
        return OperationExpr("~", (self,))

    def __bool__(self) -> bool:
        raise TypeError("an expression is neither true nor false: write & for and, | for or, ~ for not")

    def is_null(self) -> Expr:
        return OperationExpr("is_null", (self,))

    def is_not_null(self) -> Expr:
        return ~self.is_null()

    def fill_null(self, value: object) -> Expr:
        """`value` where this is null."""
        return OperationExpr("fill_null", (self, _expr(value)))

    def is_in(self, values: Collection[object]) -> Expr:
        """Whether it is one of `values`."""
        return OperationExpr("is_in", (self, LiteralExpr(tuple(values))))

    @property
    def str(self) -> TextMethods:
        """String operations."""
        return TextMethods(self)


class TextMethods:
    """`col("path").str...`"""

    def __init__(self, text: Expr) -> None:
        self._text = text

    def starts_with(self, prefix: str) -> Expr:
        return OperationExpr("str.starts_with", (self._text, LiteralExpr(prefix)))

    def ends_with(self, suffix: str) -> Expr:
        return OperationExpr("str.ends_with", (self._text, LiteralExpr(suffix)))

    def contains(self, part: str) -> Expr:
        """Whether it contains `part` literally, not as a regular expression."""
        return OperationExpr("str.contains", (self._text, LiteralExpr(part)))

    def to_lowercase(self) -> Expr:
        return OperationExpr("str.to_lowercase", (self._text,))

    def to_uppercase(self) -> Expr:
        return OperationExpr("str.to_uppercase", (self._text,))

    def len_chars(self) -> Expr:
        return OperationExpr("str.len_chars", (self._text,))


@dataclass(frozen=True, slots=True, eq=False)
class FieldExpr(Expr):
    name: str

    def __repr__(self) -> str:
        return self.name


@dataclass(frozen=True, slots=True, eq=False)
class LiteralExpr(Expr):
    value: Any

    def __repr__(self) -> str:
        return repr(list(self.value)) if isinstance(self.value, tuple) else repr(self.value)


@dataclass(frozen=True, slots=True, eq=False)
class OperationExpr(Expr):
    name: str
    of: tuple[Expr, ...]

    def __repr__(self) -> str:
        first, *rest = map(repr, self.of)
        if self.name[0].isalpha():
            return f"{first}.{self.name}({', '.join(rest)})"
        return f"({first} {self.name} {rest[0]})" if rest else f"{self.name}{first}"


def col(name: str) -> Expr:
    """The field `name` of each row's value."""
    return FieldExpr(name)


def as_expr(field: str | Expr) -> Expr:
    """A field by its name, or an expression as it is."""
    return FieldExpr(field) if isinstance(field, str) else field


def fields_of(expr: Expr) -> Iterator[str]:
    """The fields an expression reads."""
    if isinstance(expr, FieldExpr):
        yield expr.name
    elif isinstance(expr, OperationExpr):
        for inner in expr.of:
            yield from fields_of(inner)


def _expr(value: object) -> Expr:
    return value if isinstance(value, Expr) else LiteralExpr(value)
