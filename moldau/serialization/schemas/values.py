"""Readers return these Python types, and writers accept them.

| Python | Avro | Protobuf |
|---|---|---|
| `dict` | record, map | message, map; a field with presence that is not set is `None` |
| `str` | string, enum | string, enum; an unknown enum number stays an `int` |
| `Decimal` | `decimal`, `big-decimal` | `confluent.type.Decimal` |
| `datetime` in UTC | `timestamp-*` | `google.protobuf.Timestamp` |
| naive `datetime` | `local-timestamp-*` | |
| `date`, `time` | `date`, `time-*` | `google.type.Date`, `google.type.TimeOfDay` |
| `timedelta` | | `google.protobuf.Duration` |
| `UUID` | `uuid` | |
| the inner value | union | wrappers such as `Int32Value`; `Struct`, `Value`, `ListValue` |
| `list` | array | repeated field |
| `bytes` | bytes, fixed | bytes |

JSON Schema has JSON's values. A number that a double cannot hold is a `Decimal`. The JSON Schema writer also accepts
the types above and writes their usual text, except that a `Decimal` is a number.

- Nothing is rounded or truncated. It is an error to write microseconds to `timestamp-millis`, a third decimal place to
  a scale of 2, or a field that the schema lacks. Only a Python float in a 32-bit `float` is rounded.
- Nanoseconds are kept in the `nanosecond` attribute of a `datetime` or `timedelta` subclass, and are written back.
- A record is bad if Python cannot hold its value: a year outside 1 to 9999, a partial `google.type.Date`, or a
  `TimeOfDay` with nanoseconds. The command line and the console still show such a record.
- An Avro reader applies defaults, aliases, promotions and enum defaults. Type names matter only for choosing the branch
  of a union. A changed time unit or decimal scale keeps the value.
- Protobuf fields that the writer's registered schema lacks are skipped.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any, Final, NamedTuple

from moldau.serialization.schemas import limits

TypedReader = Callable[[bytes, int], Any]  # (data, where the payload starts) -> value; raises SchemaError

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
LOCAL_EPOCH: Final = datetime(1970, 1, 1)
EPOCH_DAY: Final = EPOCH.toordinal()
CYCLE_DAYS: Final = 146_097  # the calendar repeats after 400 years
_EXACT: Final = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)


class ReadOptions(NamedTuple):
    """Each format uses those that apply to it."""

    schema: Any = None  # Avro: the reader's parsed schema
    tag_unions: bool = False  # Avro
    logical_types: bool = True  # Avro
    validate: bool = False  # JSON Schema


class UnionValue(NamedTuple):
    """A value of an Avro union with its branch: the full name of a named type, else the type, such as "long"."""

    branch: str
    value: Any


class NanoDatetime(datetime):
    """A datetime that also has `nanosecond`, 1 to 999. It computes as a datetime, and is written back exactly."""

    nanosecond = 0


class NanoTimedelta(timedelta):
    """The same for a timedelta."""

    nanosecond = 0


def datetime_of(nanos: int, epoch: datetime = EPOCH) -> datetime:
    """Raises OverflowError outside the years 1 to 9999."""
    micros, rest = divmod(nanos, 1000)
    moment = epoch + timedelta(0, 0, micros)
    if not rest:
        return moment
    exact = NanoDatetime.combine(moment.date(), moment.timetz())
    exact.nanosecond = rest
    return exact


def iso_date(days: int) -> str:
    """Days since 1970 as an ISO date. A year outside of 0 to 9999 has a sign."""
    cycles, rest = divmod(days, CYCLE_DAYS)
    day = date.fromordinal(EPOCH_DAY + rest)
    year = day.year + 400 * cycles
    return f"{year:{'04' if 0 <= year <= 9999 else '+05'}}-{day.month:02}-{day.day:02}"


def timedelta_of(nanos: int) -> timedelta:
    micros, rest = divmod(nanos, 1000)
    if not rest:
        return timedelta(0, 0, micros)
    exact = NanoTimedelta(0, 0, micros)
    exact.nanosecond = rest
    return exact


def nanos_of(value: datetime | timedelta) -> int:
    """A duration, or the time since the epoch, in nanoseconds."""
    span = value - (LOCAL_EPOCH if value.utcoffset() is None else EPOCH) if isinstance(value, datetime) else value
    rest: int = getattr(value, "nanosecond", 0)
    return ((span.days * 86_400 + span.seconds) * 1_000_000 + span.microseconds) * 1000 + rest


def check_real(value: float, bits: int) -> None:
    """Raises ValueError on overflow, and for an int that would lose digits. A float becomes the nearest of its type."""
    code = "<f" if bits == 32 else "<d"
    try:
        if struct.unpack(code, struct.pack(code, value))[0] == value or isinstance(value, float):
            return
    except (OverflowError, struct.error):
        pass
    raise ValueError(f"a floating-point number of {bits} bits cannot hold it")


def check_finite(value: Any) -> None:
    """Raises ValueError if a value contains NaN or an infinity, which JSON does not have."""
    if isinstance(value, dict | list | tuple | set | frozenset):
        for item in value.values() if isinstance(value, dict) else value:
            check_finite(item)
    elif not (
        value.is_finite() if isinstance(value, Decimal) else not isinstance(value, float) or math.isfinite(value)
    ):
        raise ValueError(f"JSON has no number {value}")


def decimal_of(unscaled: bytes, scale: int) -> Decimal:
    """From a big-endian two's complement. Raises OverflowError if it is too long."""
    if len(unscaled) * 2 > limits.MAX_DECIMAL_DIGITS or abs(scale) > limits.MAX_DECIMAL_DIGITS:
        raise OverflowError(f"a decimal has more than {limits.MAX_DECIMAL_DIGITS:,} digits")
    return Decimal(int.from_bytes(unscaled, "big", signed=True)).scaleb(-scale, _EXACT)


def as_decimal(value: Any) -> Decimal:
    """Raises ValueError with what was expected."""
    if isinstance(value, bool) or not isinstance(value, Decimal | int | float):
        raise ValueError("a Decimal")
    number = Decimal(str(value)) if isinstance(value, float) else Decimal(value)
    if not number.is_finite() or abs(number.adjusted()) > limits.MAX_DECIMAL_DIGITS:
        raise ValueError(f"a finite Decimal of at most {limits.MAX_DECIMAL_DIGITS:,} digits")
    return number


def scale_of(number: Decimal) -> int:
    return -int(number.as_tuple().exponent)


def unscaled_of(number: Decimal, scale: int) -> int:
    """Raises ValueError if digits would be lost."""
    shifted = number.scaleb(scale, _EXACT)
    if shifted != shifted.to_integral_value():
        raise ValueError(f"a Decimal with at most {scale} decimal places")
    return int(shifted)


def twos_complement(whole: int) -> bytes:
    return whole.to_bytes((whole if whole >= 0 else ~whole).bit_length() // 8 + 1, "big", signed=True)
