"""Defines the SQL types of scalar JSON-like values, and the order in which inference widens them.

A value fits a type if it can be converted to that type.
"""

from __future__ import annotations

import base64
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from moldau.serialization.schemas import exact_json
from moldau.serialization.schemas.exact_json import ExactNumber

MISFIT = (ArithmeticError, TypeError, ValueError)  # a conversion raises one of these if a value does not fit
DIGITS_MAX = 38
DOUBLE_DIGITS = 17
FIXED_POINT = "FIXED_POINT"

_NOT_FINITE = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_DATE = r"^\d{4}-\d\d-\d\d"
_DATE_TIME = _DATE + r"[T ]\d\d:\d\d"
_WHOLE_TIME = _DATE + r"([T ]\d\d:\d\d[\d:.,]* ?(Z|UTC|[+-][\d:]+)?(\[.*\])?)?$"
_INTERVAL = r"^(-?\d+ (year|month|day)s? ?|-?\d{2,}:\d\d:\d\d(\.\d+)?$)+$"
_BYTE_TEXTS = [chr(byte) if 32 <= byte < 127 and byte != ord("\\") else f"\\x{byte:02X}" for byte in range(256)]


@dataclass(frozen=True)
class Scalar:
    """A scalar column type, with its conversion from Python values to Arrow.

    `convert` takes a list in which each value is None or an instance of one of `classes`. A type whose values are
    strings may define `parse` instead, which takes an Arrow string array.
    """

    name: str
    arrow: pa.DataType
    classes: tuple[type, ...] = field(compare=False)
    convert: Callable[[Sequence[Any]], Any] = field(default=lambda values: values, compare=False)
    parse: Callable[[pa.Array], pa.Array] | None = field(default=None, compare=False)
    caveat: str = ""  # a warning for the user, printed after the column's name

    def array(self, values: Sequence[Any]) -> pa.Array:
        """Convert values to an Arrow array of this type. Raise an error in MISFIT if one does not fit."""
        if not set(map(type, values)) <= {NoneType, *self.classes}:
            raise TypeError(self.name)
        if self.parse is not None:
            return self.parse(pa.array(values, pa.string()))
        return pa.array(self.convert(values), self.arrow)


def text_of(value: Any) -> str:
    """Format a value as text. Bytes that are not text get DuckDB's BLOB notation, and structures become JSON."""
    if isinstance(value, str | Decimal):
        return str(value)
    if not isinstance(value, bytes):
        return _json(value)
    try:
        if b"\0" not in value:
            return value.decode()
    except UnicodeDecodeError:
        pass
    return "".join(map(_BYTE_TEXTS.__getitem__, value))


def _json(value: Any) -> str:
    return exact_json.dumps(value).decode()


def _each(convert: Callable[[Any], Any]) -> Callable[[Sequence[Any]], list[Any]]:
    """Turn a converter of one value into a converter of lists that leaves None unchanged."""
    return lambda values: [None if value is None else convert(value) for value in values]


def _doubles(values: Sequence[Any]) -> Sequence[Any]:
    """Prepare values for an Arrow array of doubles, converting the strings for NaN and the infinities.

    Raise OverflowError for a number outside a double's range. Arrow itself rejects integers that would be rounded.
    """
    if set(map(type, values)).isdisjoint((str, ExactNumber)):
        return values
    if any(type(value) is ExactNumber and (math.isinf(value) or not value) for value in values):
        raise OverflowError
    return [_NOT_FINITE.get(value, value) for value in values]


def _floats(values: Sequence[Any]) -> pa.Array:
    """Convert values to 32-bit floats. Raise ValueError if any value would lose precision."""
    doubles = pa.array(_doubles(values), pa.float64())
    floats = doubles.cast(pa.float32())
    if pc.or_(pc.equal(floats, doubles), pc.is_nan(doubles)).false_count:
        raise ValueError("FLOAT")
    return floats


def _truncating(scalar: Scalar) -> Scalar:
    """Return a variant of a time type that drops the digits after the microseconds, with a warning."""

    def parse(texts: pa.Array) -> pa.Array:
        assert scalar.parse is not None
        return scalar.parse(pc.replace_substring_regex(texts, r"(\.\d{6})\d+", r"\1"))

    return replace(scalar, parse=parse, caveat="is truncated to microseconds; records() shows all digits")


def _time_type(name: str, arrow: pa.DataType, pattern: str) -> Scalar:
    """Return a date or timestamp type that accepts only strings that match `pattern`."""

    def parse(texts: pa.Array) -> pa.Array:
        if pc.match_substring_regex(texts, pattern).false_count:
            raise ValueError(name)
        return texts.cast(arrow)

    return Scalar(name, arrow, (str,), parse=parse)


def _times_of_day(texts: pa.Array) -> pa.Array:
    moments = pc.utf8_replace_slice(texts, 0, 0, "1970-01-01T")
    return moments.cast(pa.timestamp("us")).cast(pa.time64("us"))


def _durations(texts: pa.Array) -> pa.Array:
    """Parse durations in Protobuf's JSON form, such as "1.5s"."""
    if pc.match_substring_regex(texts, r"^-?\d{1,12}(\.\d{1,9})?s$").false_count:
        raise ValueError("INTERVAL")
    micros = pc.replace_substring(texts, "s", "e6").cast(pa.decimal128(DIGITS_MAX, 0))
    return micros.cast(pa.int64()).cast(pa.duration("us"))


def decimal_type(precision: int, scale: int) -> Scalar:
    """Return the column type for a schema's decimals. It accepts strings, because Avro decimals decode to them."""
    arrow = pa.decimal128(min(precision, DIGITS_MAX), min(scale, DIGITS_MAX))
    return Scalar("DECIMAL", arrow, (Decimal, int, str), _each(Decimal))


def fixed_point_type(scale: int) -> Scalar:
    """Return the type for JSON numbers with at most `scale` digits after the point."""
    arrow = pa.decimal128(DIGITS_MAX, scale)
    texts = _each(lambda number: f"{Decimal(repr(number)):f}" if type(number) is float else str(number))
    classes = int, float, ExactNumber
    return Scalar(FIXED_POINT, arrow, classes, lambda values: fixed_points(pa.array(texts(values), pa.string()), arrow))


def fixed_points(texts: pa.Array, arrow: pa.DataType) -> pa.Array:
    """Cast strings to a decimal type. Raise ValueError if a number does not fit.

    The digits are checked before the cast, because Arrow's cast can overflow.
    """
    pattern = rf"^-?0?\d{{0,{DIGITS_MAX - arrow.scale}}}(\.\d{{1,{arrow.scale}}})?$"
    if pc.match_substring_regex(texts, pattern).false_count:
        raise ValueError(FIXED_POINT)
    return texts.cast(arrow)


_PLAIN = (bool, int, float, ExactNumber, Decimal, str, bytes)

UNKNOWN = Scalar("NULL", pa.string(), ())
BOOLEAN = Scalar("BOOLEAN", pa.bool_(), (bool,))
BIGINT = Scalar("BIGINT", pa.int64(), (int,))
HUGEINT = Scalar("HUGEINT", pa.decimal128(DIGITS_MAX, 0), (int,))
DOUBLE = Scalar("DOUBLE", pa.float64(), (int, float, ExactNumber, str), _doubles)
FLOAT = Scalar("FLOAT", pa.float32(), DOUBLE.classes, _floats)
VARCHAR = Scalar("VARCHAR", pa.string(), (str,), parse=lambda texts: texts.cast(pa.string()))
DATE = _time_type("DATE", pa.date32(), _DATE)
TIMESTAMP = _time_type("TIMESTAMP", pa.timestamp("us"), _DATE_TIME)
TIMESTAMPTZ = _time_type("TIMESTAMPTZ", pa.timestamp("us", "UTC"), _DATE_TIME)
# JSON Schema's "date-time". It is a separate type, because producers often omit the time zone.
DATE_TIME = replace(TIMESTAMPTZ, name="DATE_TIME")
TIME = Scalar("TIME", pa.time64("us"), (str,), parse=_times_of_day)
INTERVAL = Scalar("INTERVAL", pa.duration("us"), (str,), parse=_durations)
BLOB = Scalar("BLOB", pa.binary(), (bytes,))
LATIN_1 = Scalar("LATIN_1", pa.binary(), (str,), _each(lambda text: text.encode("latin-1")))
BASE_64 = Scalar("BASE_64", pa.binary(), (str,), _each(partial(base64.b64decode, validate=True)))
MIXED = Scalar("MIXED", pa.string(), _PLAIN, _each(text_of))
JSON = Scalar(
    "JSON",
    pa.string(),
    (*_PLAIN, dict, list),
    _each(_json),
    caveat="is JSON, because its values differ in type; read text with ->>'$', a field with ->>'NAME', "
    "and cast numbers",
)
# Objects and lists as each record has them, in place of a STRUCT that merges the fields of all records.
DOCUMENT = replace(JSON, name="DOCUMENT", caveat="")
TIME_TEXT = replace(VARCHAR, caveat="is compared as text, because its times differ in form; TRY_CAST it to TIMESTAMPTZ")
NUMBER_TEXT = replace(
    VARCHAR, caveat="is compared as text, because its numbers are in quotes; cast it to DECIMAL(38, 9)"
)
INTERVAL_TEXT = replace(VARCHAR, caveat="is compared as text; cast it to INTERVAL")
INTEGER_TEXT = replace(VARCHAR, caveat="is compared as text, because its numbers are in quotes; cast it to BIGINT")

_TRUNCATING = {scalar: _truncating(scalar) for scalar in (TIMESTAMPTZ, TIMESTAMP, TIME, INTERVAL)}


def widened_scalar(scalar: Scalar, values: Sequence[Any]) -> Scalar:
    """Return the type `scalar`, widened just enough to hold the values."""
    for candidate in _candidates(scalar, values):
        try:
            candidate.array(values)
        except MISFIT:
            continue
        return candidate
    return JSON


def _candidates(scalar: Scalar, values: Sequence[Any]) -> Iterator[Scalar]:
    """Yield `scalar`, and then the wider types to try for these values.

    Widening never returns to an earlier type, so inference always terminates.
    """
    yield scalar
    classes = set(map(type, values)) - {NoneType}
    if Decimal in classes and str not in classes and scalar.name in ("NULL", "BIGINT", "DECIMAL"):
        scales = (-int(value.as_tuple().exponent) for value in values if type(value) is Decimal and value.is_finite())
        yield decimal_type(DIGITS_MAX, max([getattr(scalar.arrow, "scale", 0), *scales]))
    if scalar == UNKNOWN and classes == {str}:
        yield from (TIMESTAMPTZ, TIMESTAMP, DATE, _TRUNCATING[TIMESTAMPTZ], _TRUNCATING[TIMESTAMP])
        yield _text_type(pa.array(values, pa.string()))
    if scalar == UNKNOWN:
        yield from (BOOLEAN, BIGINT, BLOB)
    if scalar in (UNKNOWN, BIGINT):
        yield HUGEINT
    if scalar in (UNKNOWN, BIGINT, FLOAT) or scalar.name == FIXED_POINT:
        yield DOUBLE
    if scalar == DATE_TIME:
        yield from (TIMESTAMP, _TRUNCATING[TIMESTAMPTZ], _TRUNCATING[TIMESTAMP])
    if scalar in _TRUNCATING:
        yield _TRUNCATING[scalar]
    if scalar.classes == (str,):
        yield TIME_TEXT if pa.types.is_temporal(scalar.arrow) else VARCHAR
    yield MIXED


def _text_type(texts: pa.Array) -> Scalar:
    """Return the column type for strings.

    If at least half of the strings look like timestamps, intervals or numbers, the type carries a warning that they
    need a cast.
    """

    def are_most(pattern: str) -> bool:
        matches = pc.match_substring_regex(texts, pattern)
        return bool(matches.true_count >= matches.false_count)

    if are_most(_WHOLE_TIME):
        return TIME_TEXT
    # Times of day also match the pattern, but they sort correctly as text and need no warning.
    if are_most(_INTERVAL) and pc.match_substring_regex(texts, r"^\d\d:").false_count:
        return INTERVAL_TEXT
    if not are_most(r"^-?\d+(\.\d+)?$"):
        return VARCHAR
    return NUMBER_TEXT if pc.match_substring(texts, ".").true_count else INTEGER_TEXT
