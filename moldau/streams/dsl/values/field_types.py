"""These types work in expressions, as the keys of groups, and in the aggregates that suit them.

| Type | In expressions |
|---|---|
| `int`, `float`, `str`, `bool`, `bytes` | Integers have 64 bits. |
| `datetime` | An instant, to the microsecond. It needs a time zone. Computed values are in UTC. |
| `Decimal` | 38 digits, 9 of them after the point. |
| `date`, `UUID`, `Literal` | Compared with constants of the same type. |
| `Enum` of strings or integers | Compared with members or their values, and ordered by value. |
| `list`, `set`, `tuple[X, ...]` | The methods of `.list`. |
| a nested class, `dict[str, X]` | `col("a.b")`, which is null if `a` is null or lacks the key. |

A value that only passes through a step keeps its digits and its time zone. A value that an expression cannot hold
fails, and is not rounded. You can add a `timedelta` to a `datetime`, or subtract one.

`Annotated[Decimal, msgspec.Meta(extra={"scale": 2})]` or pydantic's `decimal_places` sets another scale. Computed
decimals then have exactly that many places, as they do after `round`. Otherwise they have no trailing zeros. `+`, `-`,
`*` and `sum` are exact, `/` rounds to at least 9 places, and `mean` is a float. Decimals do not mix with floats.

Implementation:

The types of fields and expressions, and how their Python values correspond to the cells of a column.

    int, float, str, bool, bytes    the value itself
    datetime                        its instant, in UTC
    Decimal                         its number, with a fixed count of decimal places
    Enum, UUID                      the member's value; the canonical text
    list, nested class              a list; a dict of its fields

Only the first row restores a value exactly (`is_exact`). Other values that merely pass through a step must not be taken
from a column. Does not import polars.
"""

from __future__ import annotations

import types
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, ClassVar
from uuid import UUID

import msgspec

from moldau.streams.dsl.values.value_classes import constructor, fields_of_class

WIDE_INTEGER_HINT = "; a decimal holds up to 38 digits, as in SQL's sum(x::DECIMAL(38, 0))"
DECIMAL_DIGITS = 38
DECIMAL_PLACES = 9  # unless a field declares its scale, as for Avro
TYPE_MARK = "::"  # the column of col("n", int) is "n::int"
RECORD_MARK = "\1"  # starts the name of a column that is derived from a record's key, timestamp or headers


@dataclass(frozen=True, slots=True)
class FieldType:
    """`value` describes it in messages and stored shapes. `python` is its annotation.

    `item` is the type of a list's items, a map's values or an enum's values. Only functions can use OTHER. ANY is an
    undeclared type, which expressions read as a string unless they are told otherwise.
    """

    value: str
    python: Any = field(compare=False)
    item: FieldType | None = None
    fields: tuple[tuple[str, FieldType], ...] = ()
    scale: int = 0
    is_padded: bool = False  # a Decimal keeps the trailing zeros of its scale

    INT: ClassVar[FieldType]
    FLOAT: ClassVar[FieldType]
    STR: ClassVar[FieldType]
    BOOL: ClassVar[FieldType]
    BYTES: ClassVar[FieldType]
    DATETIME: ClassVar[FieldType]
    DATE: ClassVar[FieldType]
    UUID: ClassVar[FieldType]
    ANY: ClassVar[FieldType]
    OTHER: ClassVar[FieldType]

    @property
    def family(self) -> str:
        """`value` without its parameters: also "decimal", "enum", "list", "map" or "struct"."""
        return self.value.partition("[")[0]

    @property
    def is_exact(self) -> bool:
        return self.value in _EXACT

    @property
    def has_column(self) -> bool:
        inner = [kind for _, kind in self.fields] + ([self.item] if self.item else [])
        return self.family not in ("other", "map") and all(
            kind.has_column and kind is not FieldType.ANY for kind in inner
        )

    @property
    def stored(self) -> Any:
        """The Python type of a cell."""
        if self.item is not None:
            return self.item.stored if self.family == "enum" else list[self.item.stored | None]  # type: ignore[name-defined]
        if self.fields:
            return typing.TypedDict("Stored", {name: kind.stored | None for name, kind in self.fields})  # type: ignore[operator]
        return {"uuid": str, "any": str, "decimal": Decimal}.get(self.family, self.python)

    def from_cells(self, cells: list[Any]) -> list[Any]:
        """The Python values of a column's cells."""
        load = _loader(self)
        return cells if load is None else [None if cell is None else load(cell) for cell in cells]


_EXACT = ("int", "float", "str", "bool", "bytes")
FieldType.INT = FieldType("int", int)
FieldType.FLOAT = FieldType("float", float)
FieldType.STR = FieldType("str", str)
FieldType.BOOL = FieldType("bool", bool)
FieldType.BYTES = FieldType("bytes", bytes)
FieldType.DATETIME = FieldType("datetime", datetime)
FieldType.DATE = FieldType("date", date)
FieldType.UUID = FieldType("uuid", UUID)
FieldType.ANY = FieldType("any", Any)
FieldType.OTHER = FieldType("other", Any)


def decimal_type(scale: int = DECIMAL_PLACES, *, is_padded: bool = False) -> FieldType:
    extra = {"precision": DECIMAL_DIGITS, "scale": scale, "padded": is_padded}
    python = Decimal if (scale, is_padded) == (DECIMAL_PLACES, False) else Annotated[Decimal, msgspec.Meta(extra=extra)]
    return FieldType(f"decimal[{scale}]", python, scale=scale, is_padded=is_padded)


def list_type(item: FieldType) -> FieldType:
    return FieldType(f"list[{item.value}]", list[item.python], item)  # type: ignore[name-defined]


_NAMED = [FieldType.INT, FieldType.FLOAT, FieldType.STR, FieldType.BOOL, FieldType.BYTES]
_NAMED += [FieldType.DATETIME, FieldType.DATE, FieldType.UUID, decimal_type()]
_SCALARS = {kind.python: kind for kind in _NAMED}
PRESENCE = "present"  # the column "n::present" is true or null, whatever the type of n
DECLARABLE = {kind.value: kind for kind in (*_NAMED, *map(list_type, _NAMED))}


def field_type(annotation: Any, within: Sequence[Any] = ()) -> FieldType:
    """`within`: the classes that contain the field. One that contains itself is OTHER."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in (typing.Union, types.UnionType):
        kinds = [inner for inner in arguments if inner is not type(None)]
        return field_type(kinds[0], within) if len(kinds) == 1 else FieldType.OTHER
    if origin is Annotated:
        return _annotated(field_type(arguments[0], within), arguments[1:])
    if origin is typing.Literal:
        classes = {type(each) for each in arguments if each is not None}
        return field_type(classes.pop()) if len(classes) == 1 else FieldType.OTHER
    if origin in (list, set, frozenset) or (origin is tuple and arguments[1:] == (...,)):
        return replace(list_type(field_type(arguments[0] if arguments else Any, within)), python=annotation)
    if origin is dict and arguments[:1] == (str,):
        item = field_type(arguments[1], within)
        return FieldType(f"map[{item.value}]", annotation, item)
    if annotation in (Any, dict, list):
        return FieldType.ANY
    if hasattr(annotation, "__supertype__"):  # a NewType
        return field_type(annotation.__supertype__, within)
    return _class_type(annotation, within) if isinstance(annotation, type) else FieldType.OTHER


def _annotated(kind: FieldType, metadata: Sequence[Any]) -> FieldType:
    for each in metadata if kind.family == "decimal" else ():
        extra = getattr(each, "extra", None) or {}
        scale = extra.get("scale", getattr(each, "decimal_places", None))
        if isinstance(scale, int) and 0 <= scale <= DECIMAL_DIGITS:
            return decimal_type(scale, is_padded=extra.get("padded", True))
    return kind


def _class_type(cls: Any, within: Sequence[Any]) -> FieldType:
    if cls in _SCALARS:
        return _SCALARS[cls]
    if issubclass(cls, Enum):
        classes = {type(member.value) for member in cls}
        item = _SCALARS[classes.pop()] if classes in ({str}, {int}) else None
        return FieldType.OTHER if item is None else FieldType(f"enum[{item.value}]", cls, item)
    members = None if cls in within else fields_of_class(cls)
    if not members:
        return FieldType.OTHER
    fields = tuple((each.name, field_type(each.type, (*within, cls))) for each in members)
    return FieldType(f"struct[{', '.join(f'{name}: {kind.value}' for name, kind in fields)}]", cls, fields=fields)


def trimmed(number: Decimal) -> Decimal:
    """Without trailing zeros. `normalize` would round to the context's precision, and write 100 as 1E+2."""
    text = f"{number:f}"
    return Decimal(text.rstrip("0").rstrip(".") if "." in text else text) if number else Decimal(0)


def _loader(kind: FieldType) -> Callable[[Any], Any] | None:
    """Converts a cell that is not null; None if it is the value already."""
    family = kind.family
    if family in ("enum", "uuid"):
        return kind.python  # type: ignore[no-any-return]
    if family == "decimal":
        return None if kind.is_padded else trimmed
    if kind.item is not None:
        item, container = kind.item, typing.get_origin(kind.python)
        return lambda cells: container(item.from_cells(cells))
    if kind.fields:
        create, loaders = constructor(kind.python), [(name, _loader(each)) for name, each in kind.fields]
        return lambda cell: create(
            *(cell[name] if load is None or cell[name] is None else load(cell[name]) for name, load in loaders)
        )
    return None


FieldTypes = Mapping[str, FieldType]


class FieldSchema(dict[str, FieldType]):
    """The declared fields. Indexing also resolves the other column names, such as "a.b" and "n::int".

    `is_open`: values are dicts, which may have any other field.
    """

    def __init__(self, fields: FieldTypes, *, is_open: bool = False) -> None:
        super().__init__(fields)
        self.is_open = is_open

    def __missing__(self, name: str) -> FieldType:
        if name.startswith(RECORD_MARK):
            return DECLARABLE[name.rpartition(TYPE_MARK)[2]]
        path, declared = self.split(name)
        if declared == PRESENCE:
            return FieldType.BOOL
        kind = self.at(path)
        if not declared:
            return kind
        if kind is not FieldType.ANY and kind.family != DECLARABLE[declared].family:
            raise TypeError(f"the field {'.'.join(path)!r} is {kind.value}, not {declared}: use cast() to convert it")
        return DECLARABLE[declared] if kind is FieldType.ANY else kind

    def split(self, name: str) -> tuple[list[str], str]:
        """The path of a column's field, and the type that it is read as, if one is given."""
        path, mark, declared = name.rpartition(TYPE_MARK)
        if name in self or not mark or (declared not in DECLARABLE and declared != PRESENCE):
            path, declared = name, ""
        return [path] if path in self else path.split("."), declared

    def at(self, path: Sequence[str]) -> FieldType:
        """Raises ValueError for an unknown field."""
        kind = FieldType.ANY if self.is_open else FieldType.OTHER
        fields: FieldTypes = self
        for depth, name in enumerate(path):
            if name in fields:
                kind = fields[name]
            elif kind.family == "map" and kind.item is not None:
                kind = kind.item
            elif kind is not FieldType.ANY:
                known = f"the fields are {', '.join(fields)}" if fields else f"{'.'.join(path[:depth])} has no fields"
                raise ValueError(f"there is no field {'.'.join(path[: depth + 1])!r}; {known}")
            fields = dict(kind.fields)
        return kind
