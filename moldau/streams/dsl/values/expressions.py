"""`col`: row-wise expressions over the fields of a value, named as in polars.

An expression is only a syntax tree, so building one does not import polars.
"""

from __future__ import annotations

import builtins
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from moldau.streams.dsl.values.field_types import DECLARABLE, RECORD_MARK, TYPE_MARK, field_type

_INTERVAL = re.compile(r"[1-9][0-9]{0,8}(ms|s|m|h|d|w|mo|q|y)")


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

    def is_between(self, lower: object, upper: object) -> Expr:
        """Both bounds are included."""
        return (self >= lower) & (self <= upper)

    def __neg__(self) -> Expr:
        return 0 - self

    def abs(self) -> Expr:
        return OperationExpr("abs", (self,))

    def round(self, decimals: int = 0) -> Expr:
        """To `decimals` places; a tie goes to the even digit, as in Python."""
        return _call("round", self, _integer(decimals, "decimals", 0))

    def cast(self, type: Any) -> Expr:
        """Convert to int, float, str, bytes, Decimal, datetime or date. A value that cannot be converted fails.

        An int is truncated toward zero. Between int and datetime, the unit is milliseconds since 1970.
        """
        return _call("cast", self, _declared(type))

    def field(self, name: builtins.str) -> Expr:
        """A field of a nested value."""
        return FieldExpr(f"{self.name}.{name}") if isinstance(self, FieldExpr) else _call("field", self, name)

    @property
    def dt(self) -> TimeMethods:
        """Operations on a datetime or a date."""
        return TimeMethods(self)

    @property
    def list(self) -> ListMethods:
        """List operations."""
        return ListMethods(self)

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

    def strip_chars(self, characters: str | None = None) -> Expr:
        """Without these characters at both ends; by default whitespace."""
        return _call("str.strip_chars", self._text, characters)

    def split(self, by: str) -> Expr:
        return _call("str.split", self._text, by)

    def slice(self, offset: int, length: int | None = None) -> Expr:
        """`length` characters from `offset`, which counts from the end if it is negative."""
        length = None if length is None else _integer(length, "length", 0)
        return _call("str.slice", self._text, _integer(offset, "offset"), length)

    def matches(self, pattern: str) -> Expr:
        """Whether the regular expression matches anywhere."""
        return _call("str.matches", self._text, _pattern(pattern))

    def extract(self, pattern: str, group: int = 1) -> Expr:
        """A group of the first match of a regular expression; null if there is none."""
        if _integer(group, "group", 0) > re.compile(_portable(_pattern(pattern))).groups:
            raise ValueError(f"the pattern {pattern!r} has no group {group}")
        return _call("str.extract", self._text, pattern, group)

    def replace(self, pattern: str, value: str, *, literal: bool = False) -> Expr:
        """Replace the first match of a regular expression. `value` may refer to groups as `${1}`."""
        return _call("str.replace", self._text, pattern if literal else _pattern(pattern), value, literal)

    def replace_all(self, pattern: str, value: str, *, literal: bool = False) -> Expr:
        return _call("str.replace_all", self._text, pattern if literal else _pattern(pattern), value, literal)


class ListMethods:
    """`col("tags").list...`"""

    def __init__(self, items: Expr) -> None:
        self._items = items

    def len(self) -> Expr:
        return _call("list.len", self._items)

    def contains(self, item: object) -> Expr:
        """Whether the list has this constant."""
        return _call("list.contains", self._items, item)

    def get(self, index: int) -> Expr:
        """An item, from the end if `index` is negative; null if there is none."""
        return _call("list.get", self._items, _integer(index, "index"))

    def sum(self) -> Expr:
        """This and the next three ignore nulls. The sum of no items is 0; the others are null."""
        return _call("list.sum", self._items)

    def mean(self) -> Expr:
        return _call("list.mean", self._items)

    def min(self) -> Expr:
        return _call("list.min", self._items)

    def max(self) -> Expr:
        return _call("list.max", self._items)


class TimeMethods:
    """`col("at").dt...`. `time_zone` is a name such as "Europe/Prague"."""

    def __init__(self, time: Expr) -> None:
        self._time = time

    def year(self, time_zone: str = "UTC") -> Expr:
        return self._in("year", time_zone)

    def month(self, time_zone: str = "UTC") -> Expr:
        return self._in("month", time_zone)

    def day(self, time_zone: str = "UTC") -> Expr:
        return self._in("day", time_zone)

    def weekday(self, time_zone: str = "UTC") -> Expr:
        """Monday is 1, Sunday 7."""
        return self._in("weekday", time_zone)

    def hour(self, time_zone: str = "UTC") -> Expr:
        return self._in("hour", time_zone)

    def minute(self, time_zone: str = "UTC") -> Expr:
        return self._in("minute", time_zone)

    def second(self, time_zone: str = "UTC") -> Expr:
        return self._in("second", time_zone)

    def date(self, time_zone: str = "UTC") -> Expr:
        return self._in("date", time_zone)

    def truncate(self, every: str, time_zone: str = "UTC") -> Expr:
        """The start of its interval, such as "15m", "1h", "1d", "1w" or "1mo"."""
        if not isinstance(every, str) or not _INTERVAL.fullmatch(every):
            raise ValueError(f"every must be a number and one of ms, s, m, h, d, w, mo, q, y, not {every!r}")
        return self._in("truncate", time_zone, every)

    def strftime(self, format: str, time_zone: str = "UTC") -> Expr:
        return self._in("strftime", time_zone, format)

    def _in(self, name: str, time_zone: str, *arguments: object) -> Expr:
        try:
            ZoneInfo(time_zone)
        except (ZoneInfoNotFoundError, ValueError, OSError):
            raise ValueError(f"unknown time zone {time_zone!r}: use a name such as 'Europe/Prague'") from None
        return _call(f"dt.{name}", self._time, time_zone, *arguments)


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


@dataclass(frozen=True, slots=True, eq=False)
class RecordExpr(FieldExpr):
    """The key, the timestamp or a header."""

    text: str

    def __repr__(self) -> str:
        return self.text


@dataclass(frozen=True, slots=True)
class When:
    """A condition that waits for its result. `earlier`: the conditions and results before it."""

    condition: Expr
    earlier: tuple[tuple[Expr, Expr], ...] = ()

    def then(self, value: object) -> Then:
        """A constant, or an expression. Unlike in polars, a string is a constant."""
        cases = (*self.earlier, (self.condition, _expr(value)))
        return Then("when", _chosen(cases, None).of, cases)


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Then(OperationExpr):
    """Null where no condition is true, unless `otherwise` follows."""

    cases: tuple[tuple[Expr, Expr], ...]

    def when(self, condition: Expr) -> When:
        return When(condition, self.cases)

    def otherwise(self, value: object) -> Expr:
        return _chosen(self.cases, value)


def _chosen(cases: tuple[tuple[Expr, Expr], ...], otherwise: object) -> OperationExpr:
    return OperationExpr("when", (*cases[0], _chosen(cases[1:], otherwise) if cases[1:] else _expr(otherwise)))


def col(name: str, type: Any = None) -> Expr:
    """The field `name` of each value; "a.b" is a nested field. `type` is needed for some fields of a plain dict."""
    return FieldExpr(name if type is None else f"{name}{TYPE_MARK}{_declared(type)}")


def lit(value: object) -> Expr:
    """A constant."""
    return LiteralExpr(value)


def when(condition: Expr) -> When:
    """`when(a).then(x).when(b).then(y).otherwise(z)`"""
    return When(condition)


def record_key(type: Any = str) -> Expr:
    """The record's key, as `str` or `bytes`."""
    return RecordExpr(f"{RECORD_MARK}key{TYPE_MARK}{_textual(type)}", f"record_key({_textual(type)})")


def record_timestamp() -> Expr:
    """The record's event time, in milliseconds since 1970."""
    return RecordExpr(f"{RECORD_MARK}timestamp{TYPE_MARK}int", "record_timestamp()")


def header(name: str, type: Any = str) -> Expr:
    """The last header with this name, as `str` or `bytes`; null if there is none."""
    return RecordExpr(f"{RECORD_MARK}header {name}{TYPE_MARK}{_textual(type)}", f"header({name!r}, {_textual(type)})")


def _textual(type: Any) -> str:
    if type not in (str, bytes):
        raise TypeError(f"a key or header is read as str or bytes, not {type!r}: use cast() to convert the string")
    return _declared(type)


def _declared(type: Any) -> str:
    name = field_type(type).value
    if name not in DECLARABLE:
        raise TypeError(
            f"the type must be int, float, str, bool, bytes, datetime, date, Decimal, UUID or a list of one: {type!r}"
        )
    return name


def _call(name: str, receiver: Expr, *constants: object) -> Expr:
    if any(isinstance(each, Expr) for each in constants):
        raise TypeError(f"{name} takes constants, not expressions")
    return OperationExpr(name, (receiver, *map(LiteralExpr, constants)))


def _integer(value: int, name: str, least: int | None = None) -> int:
    if not isinstance(value, int) or (least is not None and value < least):
        raise ValueError(f"{name} must be an integer{'' if least is None else f' of at least {least}'}, not {value!r}")
    return value


def _portable(pattern: str) -> str:
    """A pattern without the syntax that polars has and `re` lacks."""
    return re.sub(r"\\[pP](\{[^}]*\}|\w)|\\z", "x", pattern).replace("(?<", "(?P<")


def _pattern(pattern: str) -> str:
    if re.search(r"\(\?<?[=!]|\\[1-9]", re.sub(r"\\[^1-9]", "", pattern)):
        raise ValueError(f"the pattern {pattern!r} has a look-around or a backreference, which are not supported")
    try:
        re.compile(_portable(pattern))
    except re.error as error:
        raise ValueError(f"{pattern!r} is not a valid regular expression: {error}") from None
    return pattern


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
